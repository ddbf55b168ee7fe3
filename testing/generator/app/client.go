package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	grpcContent = "application/grpc"
	// logTime is the format of the times in Envoy's access log.
	logTime = "2006-01-02T15:04:05.000Z"
	// The clients' ports are below those that the kernel gives to the pod's proxy.
	firstPort, portCount = 20000, 10000
)

// portOffset belongs to the last call. Its start differs between clients, because a node's SNAT gives them one address.
var portOffset = rand.IntN(portCount)

// call has the fields of a question of `mesh-tracer explain --batch`. With `tls`, an HTTP/1.1 request follows the
// handshake. With `none`, the client only connects.
type call struct {
	To, Send, Host, SNI, Path, Method string
	Headers                           map[string]string
}

type result struct {
	Start      string `json:"start"`
	End        string `json:"end"`
	Port       int    `json:"port"`
	IsSecured  bool   `json:"is_secured,omitempty"`
	Got        string `json:"got"`
	Status     int    `json:"status,omitempty"`
	GRPCStatus int    `json:"grpc_status,omitempty"`
	Signature  string `json:"signature,omitempty"`
}

func makeCalls() {
	certificates := loadCertificates()
	lines, out := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for lines.Scan() {
		var c call
		if err := json.Unmarshal(lines.Bytes(), &c); err != nil {
			log.Fatal(err, ": ", lines.Text())
		}
		r := result{Start: time.Now().UTC().Format(logTime), Got: "answer"}
		if err := c.make(certificates, &r); err != nil {
			r.Got = describeError(err)
		}
		r.End = time.Now().UTC().Format(logTime)
		// The access logs are joined with the calls by time, so two calls must not share a millisecond.
		time.Sleep(3 * time.Millisecond)
		if err := out.Encode(r); err != nil {
			log.Fatal(err)
		}
	}
}

func (c call) make(certificates []tls.Certificate, r *result) error {
	// The port identifies the call in mesh-tracer's records. It is chosen first, because the connection may be refused.
	bind := func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(socket uintptr) { r.Port = must(bindNextPort(int(socket))) })
	}
	address, err := net.ResolveTCPAddr("tcp4", c.To)
	if err != nil {
		return err
	}
	conn, err := (&net.Dialer{Timeout: 3 * time.Second, Control: bind}).Dial("tcp4", address.String())
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(12 * time.Second))
	switch c.Send {
	case "none":
		return nil
	case "tcp":
		return exchangeBytes(conn, r)
	case "tls":
		secured := tls.Client(conn, &tls.Config{
			ServerName: c.SNI, InsecureSkipVerify: true, NextProtos: []string{"http/1.1"}, Certificates: certificates,
		})
		if err := secured.Handshake(); err != nil {
			return err
		}
		conn, r.IsSecured = secured, true
	}
	return c.request(conn, r)
}

// bindNextPort takes the ports in turn. The kernel chooses at random, and can give two calls of one case the same port.
func bindNextPort(socket int) (int, error) {
	for range portCount {
		portOffset = (portOffset + 1) % portCount
		port := firstPort + portOffset
		if err := syscall.Bind(socket, &syscall.SockaddrInet4{Port: port}); !errors.Is(err, syscall.EADDRINUSE) {
			return port, err
		}
	}
	return 0, syscall.EADDRINUSE
}

func exchangeBytes(conn net.Conn, r *result) error {
	if _, err := io.WriteString(conn, "\x00\x01neither HTTP nor TLS\r\n\r\n"); err != nil {
		return err
	}
	line, err := bufio.NewReader(conn).ReadString('\n')
	if signature, ok := strings.CutPrefix(line, signaturePrefix); ok {
		r.Signature = strings.TrimSpace(signature)
	} else if status, ok := strings.CutPrefix(line, "HTTP/1.1 "); ok && len(status) > 3 {
		r.Status, err = strconv.Atoi(status[:3])
	} else if line != "" {
		return errors.New("other bytes")
	}
	return err
}

func (c call) request(conn net.Conn, r *result) error {
	request, err := http.NewRequest(c.Method, "http://"+c.To+c.Path, nil)
	if err != nil {
		return err
	}
	request.Host = c.Host
	for name, value := range c.Headers {
		request.Header.Set(name, value)
	}
	if c.Send == "grpc" {
		request.Header.Set("content-type", grpcContent)
		request.Header.Set("te", "trailers")
	}
	var response *http.Response
	if c.Send == "grpc" || c.Send == "http2" {
		protocols := new(http.Protocols)
		protocols.SetUnencryptedHTTP2(true)
		dial := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
		response, err = (&http.Transport{Protocols: protocols, DialContext: dial}).RoundTrip(request)
	} else if err = request.Write(conn); err == nil {
		response, err = http.ReadResponse(bufio.NewReader(conn), request)
	}
	if err != nil {
		return err
	}
	defer response.Body.Close()
	r.Status, r.Signature = response.StatusCode, response.Header.Get(signatureHeader)
	r.GRPCStatus, _ = strconv.Atoi(response.Header.Get("grpc-status"))
	io.Copy(io.Discard, response.Body)
	return nil
}

// describeError returns how a connection failed.
func describeError(err error) string {
	var timeout net.Error
	var notTLS tls.RecordHeaderError
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	case errors.Is(err, syscall.ECONNRESET), errors.Is(err, syscall.EPIPE):
		return "reset"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "closed"
	case errors.As(err, &notTLS):
		return "not-tls"
	case strings.Contains(err.Error(), "remote error: tls"):
		return "alert"
	case errors.As(err, &timeout) && timeout.Timeout():
		return "timeout"
	}
	return "error: " + err.Error()
}
