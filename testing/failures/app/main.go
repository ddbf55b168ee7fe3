// Command app is the client, the server and the packet log of the scenarios in ../scenarios.yaml.
//
//	app serve [flags]          HTTP/1.1 on 7481, HTTP/2 without TLS on 7482, a TCP echo on 7483, HTTPS on 7484,
//	                           gRPC's library on 7485, readiness on 7480
//	app call [flags] STEP...   a STEP is COUNTxPATH, such as 5x/?sleep=2s, or a pause, such as 3s
//	app talk [flags] STEP...   the same over one TCP connection; the PATH is only the payload
//	app rpc [flags] STEP...    the same with gRPC's library; the PATH is /Get or /Watch
//	app lookup [flags] STEP... the same with DNS; the PATH is a name, such as 5xserver
//	app tap                    log the scenario's TCP segments in this pod's network namespace
//	app mtu N                  set the MTU of this pod's eth0
//	app unplug                 take this pod's eth0 down
//	app forget                 empty this pod's own conntrack table
//	app certificate FOLDER     write a self-signed tls.crt and its tls.key
//	app idle                   wait for SIGTERM
//
// The query of a PATH is for the server, and its fragment is for the client (see post). The client only connects to
// Services of the cluster.
package main

import (
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const (
	readyPort = 7480
	httpPort  = 7481
	grpcPort  = 7482
	tcpPort   = 7483
	tlsPort   = 7484
	rpcPort   = 7485
)

func main() {
	commands := map[string]func([]string){
		"serve": serve, "call": call, "talk": talk, "tap": tap, "mtu": setMTU, "unplug": unplug, "forget": forget,
		"rpc": callRPC, "lookup": lookUp, "certificate": writeCertificate, "idle": func([]string) { awaitTerm() },
	}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		log.Fatal("usage: app serve|call|talk|rpc|lookup|tap|mtu|unplug|forget|certificate|idle")
	}
	commands[os.Args[1]](os.Args[2:])
}

func awaitTerm() {
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	<-term
}

// logLine prints one line with the time.
func logLine(format string, args ...any) {
	fmt.Println(time.Now().UTC().Format("15:04:05.000000"), fmt.Sprintf(format, args...))
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
