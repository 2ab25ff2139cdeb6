package main

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// relayVariable makes this program a relay. Its value is the target address and the round-trip
// delay in nanoseconds.
const relayVariable = "WARLOCK_BENCH_RELAY"

// startRelay returns an address that leads to target with delay added to each round trip. The
// relay is a separate process, so that it does not share a scheduler and a heap with the clients.
func startRelay(tb redistest.TB, target string, delay time.Duration) string {
	if delay == 0 {
		return target
	}
	self, selfErr := os.Executable()
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(),
		fmt.Sprintf("%s=%s %d", relayVariable, target, delay), "GOMAXPROCS=1")
	cmd.Stderr = os.Stderr
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := cmp.Or(selfErr, inErr, outErr, cmd.Start()); err != nil {
		tb.Fatalf("starting a relay: %v", err)
	}
	tb.Cleanup(func() {
		_ = stdin.Close()
		_ = cmd.Wait()
	})
	addr, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		tb.Fatalf("reading the relay's address: %v", err)
	}
	return strings.TrimSpace(addr)
}

// serveRelayIfChild returns at once unless startRelay started this process. A relay exits when
// its standard input closes, so it cannot outlive its parent.
func serveRelayIfChild() {
	spec := os.Getenv(relayVariable)
	if spec == "" {
		return
	}
	var target string
	var delay time.Duration
	_, specErr := fmt.Sscan(spec, &target, &delay)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err := cmp.Or(specErr, err); err != nil {
		log.Fatal("relay: ", err)
	}
	fmt.Println(l.Addr())
	go func() { log.Fatal("relay: ", relay(l, target, delay/2)) }()
	_, _ = io.Copy(io.Discard, os.Stdin)
	os.Exit(0)
}

// A packet is data in flight. Nil data closes the connection.
type packet struct {
	to   net.Conn
	data []byte
	due  time.Time
}

// relay connects the clients of l to target, and delays both directions by oneWay. All packets
// have the same delay, so a single FIFO queue is also sorted by due time.
func relay(l net.Listener, target string, oneWay time.Duration) error {
	queue := make(chan packet, 1<<12)
	go deliver(queue)
	forward := func(from, to net.Conn) {
		for buf := make([]byte, 1<<16); ; {
			n, err := from.Read(buf)
			if err != nil {
				queue <- packet{to, nil, time.Now().Add(oneWay)}
				return
			}
			queue <- packet{to, slices.Clone(buf[:n]), time.Now().Add(oneWay)}
		}
	}
	for {
		client, err := l.Accept()
		if err != nil {
			return err
		}
		server, err := net.Dial("tcp", target)
		if err != nil {
			return err
		}
		go forward(client, server)
		go forward(server, client)
	}
}

func deliver(queue <-chan packet) {
	for p := range queue {
		sleep(time.Until(p.due))
		if p.data == nil {
			_ = p.to.Close()
		} else {
			_, _ = p.to.Write(p.data) // the connection's reader notices a failure
		}
	}
}
