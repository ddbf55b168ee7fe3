package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"time"
)

// The server answers every protocol on every port. So each call that reaches it gets its signature, which has the form
// `NAMESPACE/POD PROTOCOL`, followed by ` tls` if the server itself terminated TLS.
const (
	signatureHeader = "x-answered-by"
	signaturePrefix = "answered by "
	// delayHeader makes the server wait before its answer, such as `1500ms`.
	delayHeader  = "x-delay"
	tlsHandshake = 0x16
)

// peekedConn is a connection whose first bytes can be read twice.
type peekedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (c peekedConn) Read(buffer []byte) (int, error) { return c.reader.Read(buffer) }

// queue is a listener that accepts the connections sent to it.
type queue chan net.Conn

func (q queue) Accept() (net.Conn, error) { return <-q, nil }
func (q queue) Close() error              { return nil }
func (q queue) Addr() net.Addr            { return &net.TCPAddr{} }

func serve(port string) {
	listener := must(net.Listen("tcp4", ":"+port))
	config := &tls.Config{Certificates: loadCertificates(), NextProtos: []string{"h2", "http/1.1"}}
	plain, secured := startHTTP(""), startHTTP(" tls")
	for {
		conn := must(listener.Accept())
		go func() {
			peeked, first := peek(conn)
			requests, suffix := plain, ""
			if first == tlsHandshake {
				peeked, first = peek(tls.Server(peeked, config))
				requests, suffix = secured, " tls"
			}
			if first >= 'A' && first <= 'Z' {
				requests <- peeked
				return
			}
			defer peeked.Close()
			if first >= 0 {
				fmt.Fprintf(peeked, "%s%s tcp%s\n", signaturePrefix, os.Getenv("POD"), suffix)
				peeked.SetDeadline(time.Now().Add(2 * time.Second))
				io.Copy(io.Discard, peeked)
			}
		}()
	}
}

// peek returns the first byte of a connection, or -1 if the connection ends before it.
func peek(conn net.Conn) (net.Conn, int) {
	peeked := peekedConn{conn, bufio.NewReader(conn)}
	first, err := peeked.reader.Peek(1)
	if err != nil {
		return peeked, -1
	}
	return peeked, int(first[0])
}

func startHTTP(suffix string) queue {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	server := http.Server{Protocols: protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if delay, err := time.ParseDuration(r.Header.Get(delayHeader)); err == nil {
			time.Sleep(delay)
		}
		// A waypoint would keep this connection for the next case, whose policies ztunnel may not apply to it.
		w.Header().Set("connection", "close")
		w.Header().Set(signatureHeader, fmt.Sprintf("%s %s%s", os.Getenv("POD"), r.Proto, suffix))
		if r.Header.Get("content-type") == grpcContent {
			w.Header().Set("content-type", grpcContent)
			w.Header().Set("grpc-status", "0")
			return
		}
		fmt.Fprintln(w, "ok")
	})}
	connections := make(queue)
	go server.Serve(connections)
	return connections
}
