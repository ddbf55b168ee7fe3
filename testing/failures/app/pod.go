package main

// These commands look at or change only the network namespace of the pod in which they run.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log"
	"net"
	"os"
	"strconv"
	"syscall"
	"time"
	"unsafe"
)

// requirePod keeps these commands away from a machine's own network namespace.
func requirePod() {
	if os.Getenv("IN_SCENARIO_POD") == "" {
		log.Fatal("this command is only for the container `tap` of a scenario")
	}
}

func setMTU(args []string) {
	mtu, err := strconv.Atoi(args[0])
	must(err)
	configureLink(syscall.SIOCSIFMTU, mtu)
	logLine("eth0 has the MTU %d", mtu)
}

// unplug makes the pod fall silent without a FIN or a reset, as if its node had lost power.
func unplug([]string) {
	configureLink(syscall.SIOCSIFFLAGS, 0)
	logLine("eth0 is down")
}

func configureLink(operation uintptr, value int) {
	requirePod()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_DGRAM, 0)
	must(err)
	var request [40]byte // struct ifreq
	copy(request[:], "eth0")
	binary.NativeEndian.PutUint32(request[16:], uint32(value))
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(socket), operation, uintptr(unsafe.Pointer(&request))); errno != 0 {
		log.Fatal(errno)
	}
}

// forget sends IPCTNL_MSG_CT_DELETE without a tuple. The effect is the same as if the entries had expired.
func forget([]string) {
	requirePod()
	socket, err := syscall.Socket(syscall.AF_NETLINK, syscall.SOCK_RAW, syscall.NETLINK_NETFILTER)
	must(err)
	message := make([]byte, 20)
	binary.NativeEndian.PutUint32(message, 20)
	binary.NativeEndian.PutUint16(message[4:], 1<<8|2)
	binary.NativeEndian.PutUint16(message[6:], syscall.NLM_F_REQUEST|syscall.NLM_F_ACK)
	message[16] = syscall.AF_INET
	must(syscall.Sendto(socket, message, 0, &syscall.SockaddrNetlink{Family: syscall.AF_NETLINK}))
	reply := make([]byte, 128)
	_, _, err = syscall.Recvfrom(socket, reply, 0)
	must(err)
	if code := int32(binary.NativeEndian.Uint32(reply[16:])); code != 0 {
		log.Fatal(syscall.Errno(-code))
	}
	logLine("the pod's conntrack table is empty")
}

// tap logs each segment with SYN, FIN, RST or payload. It is the independent record of what the kernel saw. The times
// are those of the kernel. After SIGTERM it continues for a second, to show how the pod's connections end.
func tap([]string) {
	requirePod()
	const allProtocols = syscall.ETH_P_ALL << 8
	socket, err := syscall.Socket(syscall.AF_PACKET, syscall.SOCK_DGRAM, allProtocols)
	must(err)
	must(syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_TIMESTAMP, 1))
	syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, 4<<20)
	go func() {
		awaitTerm()
		time.Sleep(time.Second)
		os.Exit(0)
	}()
	packet, control, seen := make([]byte, 2048), make([]byte, 64), map[string]bool{}
	for len(seen) < 50000 {
		n, _, _, from, err := syscall.Recvmsg(socket, packet, control, 0)
		link, _ := from.(*syscall.SockaddrLinklayer)
		if err != nil || link == nil || link.Pkttype == syscall.PACKET_OTHERHOST || n < 40 || packet[0] != 0x45 || packet[9] != syscall.IPPROTO_TCP {
			continue
		}
		device, outgoing := "eth0", link.Pkttype == syscall.PACKET_OUTGOING
		if link.Ifindex == 1 {
			if device = "lo"; outgoing { // Loopback shows each packet twice.
				continue
			}
		}
		tcp := packet[20:n]
		source, destination := binary.BigEndian.Uint16(tcp), binary.BigEndian.Uint16(tcp[2:])
		header := int(tcp[12]>>4) * 4
		size := int(binary.BigEndian.Uint16(packet[2:])) - 20 - header
		if !ofScenario(source) && !ofScenario(destination) || size <= 0 && tcp[13]&7 == 0 || header > len(tcp) {
			continue
		}
		line := fmt.Sprintf("%-4s %s:%d > %s:%d", device, net.IP(packet[12:16]), source, net.IP(packet[16:20]), destination)
		for bit, name := range []string{" FIN", " SYN", " RST"} {
			if tcp[13]>>bit&1 == 1 {
				line += name
			}
		}
		if size > 0 {
			line += fmt.Sprintf(" %dB%s", size, describe(tcp[header:]))
		}
		key := line + string(tcp[4:8])
		if seen[key] {
			line += " (again)"
		}
		seen[key] = true
		stamp := control[syscall.CmsgLen(0):]
		at := time.Unix(int64(binary.NativeEndian.Uint64(stamp)), 1000*int64(binary.NativeEndian.Uint64(stamp[8:])))
		fmt.Println(at.UTC().Format("15:04:05.000000"), line)
	}
	awaitTerm()
}

func ofScenario(port uint16) bool {
	return port >= httpPort && port <= rpcPort || port == 15001 || port == 15006
}

// describe names a payload: the first line of HTTP/1 with an error's body, a TLS record, or HTTP/2 frames.
func describe(payload []byte) string {
	first, _, _ := bytes.Cut(payload, []byte("\r\n"))
	switch {
	case bytes.HasPrefix(payload, []byte("HTTP/1.1 5")):
		_, body, _ := bytes.Cut(payload, []byte("\r\n\r\n"))
		relayed := bytes.Contains(payload, []byte("x-envoy-upstream-service-time"))
		return fmt.Sprintf(" %q service-time-header=%v body=%.260q", first, relayed, body)
	case bytes.HasPrefix(payload, []byte("HTTP/1")), bytes.HasPrefix(payload, []byte("POST ")), bytes.HasPrefix(payload, []byte("PRI ")):
		if bytes.Contains(bytes.ToLower(payload), []byte("connection: close")) {
			return fmt.Sprintf(" %q connection:close", first)
		}
		return fmt.Sprintf(" %q", first)
	case len(payload) >= 7 && payload[0] == 21 && payload[1] == 3 && payload[4] == 2:
		return fmt.Sprintf(" TLS alert %d", payload[6])
	case len(payload) >= 5 && payload[0] >= 20 && payload[0] <= 23 && payload[1] == 3:
		return " TLS " + []string{"change-cipher", "alert", "handshake", "data"}[payload[0]-20]
	}
	names := []string{"DATA", "HEADERS", "PRIORITY", "RST_STREAM", "SETTINGS", "PUSH_PROMISE", "PING", "GOAWAY", "WINDOW_UPDATE"}
	frames := ""
	for len(payload) >= 9 && payload[0] == 0 && int(payload[3]) < len(names) {
		end := 9 + int(binary.BigEndian.Uint16(payload[1:]))
		if end > len(payload) {
			break
		}
		frames += " " + names[payload[3]]
		if payload[3] == 3 && end == 13 {
			frames += fmt.Sprintf("(code %d)", payload[12])
		} else if payload[3] <= 1 && payload[4]&1 == 1 {
			frames += "(end)"
		}
		payload = payload[end:]
	}
	return frames
}
