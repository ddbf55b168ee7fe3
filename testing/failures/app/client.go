package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A plan bounds a client: it ends after its steps or at its time limit, whichever comes first.
type plan struct {
	*flag.FlagSet
	gap, jitter, limit, timeout *time.Duration
	hold                        *string
	holdFailed                  *bool

	sync.Mutex
	ok, failedFirst, failedLater int
	lastWorked                   bool
	failures                     map[string]int
}

func newPlan(name string) *plan {
	flags := flag.NewFlagSet(name, flag.ExitOnError)
	return &plan{
		FlagSet:    flags,
		gap:        flags.Duration("gap", 200*time.Millisecond, "the pause after each request"),
		jitter:     flags.Duration("jitter", 1, "a random addition to the pause"),
		limit:      flags.Duration("limit", 60*time.Second, "start no request after this time"),
		timeout:    flags.Duration("timeout", 12*time.Second, "the time limit of one request"),
		hold:       flags.String("hold", "", "after the first success, keep the connection idle until this file exists"),
		holdFailed: flags.Bool("hold-failed", false, "with -hold, pause after the first failure instead"),
		failures:   map[string]int{},
	}
}

// follow runs the steps. `send` returns "" for a success, and whether it used a connection that had been used before.
func (p *plan) follow(send func(path string) (failure string, reused bool)) {
	end := time.Now().Add(*p.limit)
	mustHold := *p.hold != ""
	for _, step := range p.Args() {
		if pause, err := time.ParseDuration(step); err == nil {
			time.Sleep(pause)
			continue
		}
		text, path, _ := strings.Cut(step, "x")
		count, err := strconv.Atoi(text)
		must(err)
		for ; count > 0 && time.Now().Before(end); count-- {
			if mustHold {
				p.connectAndHold(send, path)
				mustHold, end = false, time.Now().Add(*p.limit)
			} else {
				p.note(send(path))
			}
			time.Sleep(*p.gap + rand.N(*p.jitter))
		}
	}
}

// connectAndHold repeats a request until it succeeds, or fails with -hold-failed, and waits for the file of -hold. The
// failures until then do not count, because they precede the daemon.
func (p *plan) connectAndHold(send func(path string) (failure string, reused bool), path string) {
	for tries := 1; ; tries++ {
		if failure, _ := send(path); (failure != "") == *p.holdFailed {
			break
		} else if tries == 30 {
			log.Fatalf("cannot hold a connection: the last failure was %q", failure)
		}
		time.Sleep(*p.gap)
	}
	if !*p.holdFailed {
		p.note("", false)
	}
	logLine("holding")
	for end := time.Now().Add(10 * time.Minute); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if _, err := os.Stat(*p.hold); err == nil {
			return
		}
	}
	log.Fatalf("gave up waiting for %s", *p.hold)
}

var addresses = regexp.MustCompile(`Post "[^"]*": |[0-9.]+:[0-9]+(->)?`)

func (p *plan) note(failure string, reused bool) {
	p.Lock()
	defer p.Unlock()
	p.lastWorked = failure == ""
	switch {
	case failure == "":
		if p.ok++; p.ok == 1 {
			logLine("first success")
		}
		return
	case reused:
		p.failedLater++
	default:
		p.failedFirst++
	}
	failure = strings.Join(strings.Fields(addresses.ReplaceAllString(failure, "")), " ")
	if p.failures[failure]++; p.failures[failure] <= 3 {
		logLine("failure (reused connection: %v): %s", reused, failure)
	}
}

func (p *plan) report() {
	for failure, count := range p.failures {
		fmt.Printf("saw %d times: %s\n", count, failure)
	}
	fmt.Printf("ok=%d failed=%d on_first_request=%d on_later_request=%d last_worked=%v\n",
		p.ok, p.failedFirst+p.failedLater, p.failedFirst, p.failedLater, p.lastWorked)
}

// addressOf returns the address of a Service. The kubelet provides it, so only the scenarios about DNS depend on DNS.
func addressOf(service string) string {
	host := os.Getenv(strings.ToUpper(service) + "_SERVICE_HOST")
	if host == "" {
		log.Fatalf("this namespace has no Service `%s`", service)
	}
	return host
}

func dial(ctx context.Context, host string, port int) (net.Conn, error) {
	return (&net.Dialer{KeepAlive: -1}).DialContext(ctx, "tcp4", net.JoinHostPort(host, strconv.Itoa(port)))
}

func call(args []string) {
	p := newPlan("call")
	workers := p.Int("workers", 1, "how many clients follow the steps, each with its own connection")
	fresh := p.Bool("fresh", false, "open a new connection for each request")
	grpc := p.Bool("grpc", false, "use HTTP/2 with gRPC's content type and status trailer")
	stagger := p.Duration("stagger", 0, "the pause between the starts of two workers")
	stay := p.Bool("stay", false, "wait for SIGTERM at the end")
	host := p.String("host", "", "call the gateway, with this Host and TLS server name")
	gatewayPort := p.Int("port", 0, "call this port of the gateway, instead of 80 or 443")
	secure := p.Bool("tls", false, "use HTTPS, and accept any certificate")
	old := p.Bool("http10", false, "use HTTP/1.0")
	name := p.String("dns", "", "call the Service with this name, and find its address in DNS")
	p.Parse(args)

	scheme, port, publicPort := "http", httpPort, 80
	if *grpc {
		port = grpcPort
	} else if *secure {
		scheme, port, publicPort = "https", tlsPort, 443
	}
	address, authority := *name, fmt.Sprintf("%s:%d", cmp.Or(*name, "server"), port)
	if *host != "" {
		address, authority, port = addressOf("gateway"), *host, cmp.Or(*gatewayPort, publicPort)
	} else if address == "" {
		address = addressOf("server")
	}
	connect := func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx, address, port) }
	var running sync.WaitGroup
	for range *workers {
		transport := &http.Transport{
			DialContext:       connect,
			TLSClientConfig:   &tls.Config{InsecureSkipVerify: true},
			DisableKeepAlives: *fresh,
			Protocols:         new(http.Protocols),
		}
		transport.Protocols.SetHTTP1(!*grpc)
		transport.Protocols.SetUnencryptedHTTP2(*grpc)
		var sender http.RoundTripper = transport
		if *old {
			sender = http10(connect)
		}
		running.Add(1)
		go func() {
			defer running.Done()
			p.follow(func(path string) (string, bool) { return post(sender, scheme+"://"+authority+path, *grpc, *p.timeout) })
		}()
		time.Sleep(*stagger)
	}
	running.Wait()
	p.report()
	if *stay {
		awaitTerm()
	}
}

// http10 sends each request as an HTTP/1.0 GET on a connection of its own.
type http10 func(ctx context.Context, network, address string) (net.Conn, error)

func (connect http10) RoundTrip(request *http.Request) (*http.Response, error) {
	conn, err := connect(request.Context(), "", "")
	if err != nil {
		return nil, err
	}
	context.AfterFunc(request.Context(), func() { conn.Close() })
	fmt.Fprintf(conn, "GET %s HTTP/1.0\r\nHost: %s\r\n\r\n", request.URL.RequestURI(), request.URL.Host)
	return http.ReadResponse(bufio.NewReader(conn), request)
}

// post sends one POST. Unlike a GET, a POST is not silently repeated by Go's transport. The URL's fragment has options:
//
//	cookie=BYTES  send a cookie of this size
//	token=1h      send a JWT that expires after this time
//	upgrade=NAME  ask for an upgrade to this protocol
//	empty         send no body, so that Envoy keeps the connection after a reply of its own
//	expect=404    count this status as a success
//	cancel=100ms  cancel the request after this time, and count that as a success
func post(sender http.RoundTripper, address string, grpc bool, timeout time.Duration) (failure string, reused bool) {
	address, fragment, _ := strings.Cut(address, "#")
	options, err := url.ParseQuery(fragment)
	must(err)
	ctx, cancel := withLimits(timeout, options)
	defer cancel()
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) { reused = c.Reused }})
	request, err := http.NewRequestWithContext(ctx, "POST", address, strings.NewReader("\x00\x00\x00\x00\x00"))
	must(err)
	request.Header.Set("Content-Type", "application/octet-stream")
	if grpc {
		request.Header.Set("Content-Type", "application/grpc")
	}
	if size, err := strconv.Atoi(options.Get("cookie")); err == nil {
		request.Header.Set("Cookie", "cart="+strings.Repeat("a", size))
	}
	if life, err := time.ParseDuration(options.Get("token")); err == nil {
		request.Header.Set("Authorization", "Bearer "+token(life))
	}
	if protocol := options.Get("upgrade"); protocol != "" {
		request.Header.Set("Connection", "Upgrade")
		request.Header.Set("Upgrade", protocol)
	}
	if options.Has("upgrade") || options.Has("empty") {
		request.Body, request.ContentLength = http.NoBody, 0
	}
	response, err := sender.RoundTrip(request)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		logLine("cancelled on purpose")
		return "", reused
	} else if err != nil {
		return err.Error(), reused
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	grpcStatus := response.Header.Get("Grpc-Status") + response.Trailer.Get("Grpc-Status")
	switch {
	case err != nil:
		failure = fmt.Sprintf("%d, then %v", response.StatusCode, err)
	case strconv.Itoa(response.StatusCode) != cmp.Or(options.Get("expect"), "200"):
		failure = fmt.Sprintf("%d %.300s", response.StatusCode, body)
	case grpc && grpcStatus != "0":
		failure = fmt.Sprintf("grpc-status %q %s", grpcStatus, response.Header.Get("Grpc-Message"))
	}
	return failure, reused
}

// withLimits returns the context of one request. It ends at the timeout, or at the time of the option `cancel`.
func withLimits(timeout time.Duration, options url.Values) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	if after, err := time.ParseDuration(options.Get("cancel")); err == nil {
		time.AfterFunc(after, cancel)
	}
	return ctx, cancel
}

// lookUp resolves names, with Go's own resolver or with that of a C library.
func lookUp(args []string) {
	p := newPlan("lookup")
	library := p.String("with", "go", "the resolver: go, glibc or musl")
	p.Parse(args)
	p.follow(func(name string) (string, bool) {
		ctx, cancel := context.WithTimeout(context.Background(), *p.timeout)
		defer cancel()
		if *library == "go" {
			if _, err := net.DefaultResolver.LookupHost(ctx, name); err != nil {
				return err.Error(), false
			}
		} else if output, err := exec.CommandContext(ctx, "/programs/lookup-"+*library, name).CombinedOutput(); err != nil {
			return fmt.Sprintf("lookup %s: %s (%v)", name, output, err), false
		}
		return "", false
	})
	p.report()
}

// talk behaves like a database client: it keeps one connection, and opens another one after an error.
func talk(args []string) {
	p := newPlan("talk")
	renew := p.Duration("renew", time.Hour, "replace the connection at this age, as a connection pool does")
	p.Parse(args)
	var conn net.Conn
	var opened time.Time
	p.follow(func(payload string) (string, bool) {
		var err error
		if conn != nil && time.Since(opened) > *renew {
			conn.Close()
			conn = nil
		}
		reused := conn != nil
		if !reused {
			ctx, cancel := context.WithTimeout(context.Background(), *p.timeout)
			defer cancel()
			if conn, err = dial(ctx, addressOf("server"), tcpPort); err != nil {
				return err.Error(), false
			}
			opened = time.Now()
		}
		conn.SetDeadline(time.Now().Add(*p.timeout))
		if _, err = fmt.Fprintf(conn, "\x00\x01%s\n", payload); err == nil {
			_, err = bufio.NewReader(conn).ReadString('\n')
		}
		if err != nil {
			conn.Close()
			conn = nil
			return err.Error(), reused
		}
		return "", reused
	})
	p.report()
}
