package main

// The client and the server with gRPC's Go library. Unlike net/http, it keeps its status in HPACK's dynamic table.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func newRPCServer() *grpc.Server {
	return grpc.NewServer(grpc.UnknownServiceHandler(answerRPC))
}

// answerRPC serves every method. The request is a query: after `sleep`, the server sends `count` messages with a `gap`
// between them, and ends with the status `code`. A call with a code has no messages by default.
func answerRPC(_ any, stream grpc.ServerStream) error {
	var request wrapperspb.StringValue
	if err := stream.RecvMsg(&request); err != nil {
		return err
	}
	query, _ := url.ParseQuery(request.Value)
	code, _ := strconv.Atoi(query.Get("code"))
	count, err := strconv.Atoi(query.Get("count"))
	if err != nil && code == 0 {
		count = 1
	}
	gap, err := time.ParseDuration(query.Get("gap"))
	if err != nil {
		gap = 500 * time.Millisecond
	}
	pause, _ := time.ParseDuration(query.Get("sleep"))
	time.Sleep(pause)
	for sent := range min(count, 120) {
		if sent > 0 {
			time.Sleep(gap)
		}
		if err := stream.SendMsg(wrapperspb.String("an order")); err != nil {
			return err
		}
	}
	return status.Error(codes.Code(code), "cannot read the order")
}

func callRPC(args []string) {
	p := newPlan("rpc")
	workers := p.Int("workers", 1, "how many clients follow the steps, all on one channel")
	p.Parse(args)
	connect := func(ctx context.Context, _ string) (net.Conn, error) { return dial(ctx, addressOf("server"), rpcPort) }
	channel, err := grpc.NewClient(fmt.Sprintf("passthrough:///server:%d", rpcPort),
		grpc.WithContextDialer(connect), grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	defer channel.Close()
	var used atomic.Bool
	var running sync.WaitGroup
	for range *workers {
		running.Go(func() {
			p.follow(func(path string) (string, bool) { return invoke(channel, path, *p.timeout), used.Swap(true) })
		})
	}
	running.Wait()
	p.report()
}

// invoke makes one call, and reads all its messages. It returns "" for a success.
func invoke(channel *grpc.ClientConn, path string, timeout time.Duration) string {
	path, fragment, _ := strings.Cut(path, "#")
	method, query, _ := strings.Cut(path, "?")
	options, err := url.ParseQuery(fragment)
	must(err)
	ctx, cancel := withLimits(timeout, options)
	defer cancel()
	stream, err := channel.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/shop.Orders"+method)
	if err == nil {
		// RecvMsg returns the error of a failed send.
		stream.SendMsg(wrapperspb.String(query))
		stream.CloseSend()
	}
	for err == nil {
		err = stream.RecvMsg(new(wrapperspb.StringValue))
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		logLine("cancelled on purpose")
		return ""
	} else if err == io.EOF {
		return ""
	}
	return fmt.Sprintf("grpc-status \"%d\" %s", status.Code(err), status.Convert(err).Message())
}
