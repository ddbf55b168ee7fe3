package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

func serve(args []string) {
	flags := flag.NewFlagSet("serve", flag.ExitOnError)
	bind := flags.String("bind", "", "the address to listen on")
	idle := flags.Duration("idle", 0, "close a kept-alive connection after this idle time")
	drain := flags.Bool("drain", false, "finish open requests after SIGTERM, instead of exiting at once")
	flags.Parse(args)

	listen := func(host string, port int) net.Listener {
		listener, err := net.Listen("tcp4", fmt.Sprintf("%s:%d", host, port))
		must(err)
		return listener
	}
	var unready atomic.Bool
	routes := http.NewServeMux()
	routes.HandleFunc("/", answer)
	routes.HandleFunc("/stream", stream)
	routes.HandleFunc("/crash", func(http.ResponseWriter, *http.Request) { os.Exit(137) })
	routes.HandleFunc("/grow", grow)
	routes.HandleFunc("/download", download)
	routes.HandleFunc("/hints", hintThenAnswer)
	routes.HandleFunc("/malformed", answerMalformed)
	routes.HandleFunc("/freeze", func(http.ResponseWriter, *http.Request) {
		time.AfterFunc(100*time.Millisecond, func() { syscall.Kill(os.Getpid(), syscall.SIGSTOP) })
	})
	var tries atomic.Int64
	routes.HandleFunc("/flaky", func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if tries.Add(1)%2 == 1 {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	routes.HandleFunc("/unready", func(http.ResponseWriter, *http.Request) { unready.Store(true) })
	server := http.Server{Handler: routes, IdleTimeout: *idle, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	go server.Serve(listen(*bind, httpPort))
	go server.Serve(listen(*bind, grpcPort))
	go echo(listen(*bind, tcpPort))
	pair, err := tls.X509KeyPair(selfSigned())
	must(err)
	go http.Serve(tls.NewListener(listen(*bind, tlsPort), &tls.Config{Certificates: []tls.Certificate{pair}}), routes)
	rpcServer := newRPCServer()
	go rpcServer.Serve(listen(*bind, rpcPort))
	go http.Serve(listen("", readyPort), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if unready.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))

	awaitTerm()
	logLine("SIGTERM")
	if *drain {
		limit, cancel := context.WithTimeout(context.Background(), 25*time.Second)
		defer cancel()
		context.AfterFunc(limit, rpcServer.Stop)
		var stopping sync.WaitGroup
		stopping.Go(rpcServer.GracefulStop)
		server.Shutdown(limit)
		stopping.Wait()
	}
}

// answer obeys the query parameters sleep (a duration), status and size (bytes).
func answer(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	pause, _ := time.ParseDuration(r.FormValue("sleep"))
	time.Sleep(pause)
	w.WriteHeader(number(r, "status", http.StatusOK))
	w.Write(bytes.Repeat([]byte("."), min(number(r, "size", 2), 1<<20)))
}

// stream sends `count` empty gRPC messages, two per second, and then the trailer of a successful gRPC call.
func stream(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
	for range min(number(r, "count", 1), 120) {
		if _, err := w.Write(make([]byte, 5)); err != nil {
			return
		}
		w.(http.Flusher).Flush()
		time.Sleep(500 * time.Millisecond)
	}
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
}

// download has ten parts of 50 kB, with a Content-Length unless the query has `chunked`. It sends only `parts` of them,
// and then closes the connection.
func download(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	if !r.URL.Query().Has("chunked") {
		w.Header().Set("Content-Length", "500000")
	}
	parts := number(r, "parts", 10)
	for range min(parts, 10) {
		w.Write(make([]byte, 50000))
		w.(http.Flusher).Flush()
		time.Sleep(100 * time.Millisecond)
	}
	if parts < 10 {
		panic(http.ErrAbortHandler)
	}
}

// answerMalformed writes a head that is not valid HTTP.
func answerMalformed(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	conn, _, err := http.NewResponseController(w).Hijack()
	must(err)
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 200 OK\r\nContent-Length: two\r\n\r\n..")
}

// hintThenAnswer writes a 103 and the final `status` in one segment.
func hintThenAnswer(w http.ResponseWriter, r *http.Request) {
	io.Copy(io.Discard, r.Body)
	conn, _, err := http.NewResponseController(w).Hijack()
	must(err)
	defer conn.Close()
	status := number(r, "status", http.StatusOK)
	fmt.Fprintf(conn, "HTTP/1.1 103 Early Hints\r\nLink: </a.css>; rel=preload\r\n\r\n"+
		"HTTP/1.1 %d %s\r\nConnection: close\r\nContent-Length: 2\r\n\r\n..", status, http.StatusText(status))
}

// grow uses 256 MB of memory, which exceeds the limit of the container in the scenario `oom-kill`.
func grow(w http.ResponseWriter, _ *http.Request) {
	fmt.Fprintln(w, bytes.Count(bytes.Repeat([]byte("."), 256<<20), []byte(".")))
}

func echo(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			io.Copy(conn, conn)
		}()
	}
}

func number(r *http.Request, name string, otherwise int) int {
	if value, err := strconv.Atoi(r.FormValue(name)); err == nil {
		return value
	}
	return otherwise
}
