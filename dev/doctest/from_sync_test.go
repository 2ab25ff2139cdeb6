package doctest

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// These complete the two sides of the diff in the guide. Each program withdraws 5.
const (
	beforeProgram = `package main

import (
	"fmt"
	"sync"
)

DIFF
func main() {
	go func() {
		mu.Lock()
		defer mu.Unlock()
		balance += 7
		deposited.Broadcast()
	}()
	withdraw(5)
	fmt.Println(balance)
}
`
	afterProgram = `package main

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/warlock-go/warlock"
)

DIFF
func loadBalance() int {
	client.Incr(context.Background(), "loads")
	n, _ := client.Get(context.Background(), "balance").Int()
	return n
}

func storeBalance(n int) { client.Set(context.Background(), "balance", n, 0) }

func main() { withdraw(5) }
`
)

// sideOfDiff returns template with the diff of the guide, without the lines marked with omit.
func sideOfDiff(t *testing.T, template, omit string) program {
	t.Helper()
	diff := find(t, read(t, docs+"guide.md"), "(?ms)^```diff\n(.*?)^```$")
	var code strings.Builder
	for line := range strings.Lines(diff) {
		if !strings.HasPrefix(line, omit) {
			code.WriteString(strings.TrimLeft(line, "+- "))
		}
	}
	return program{source: longTTL.Replace(strings.Replace(template, "DIFF", code.String(), 1))}
}

func TestFromSyncBefore(t *testing.T) {
	p := sideOfDiff(t, beforeProgram, "+")
	p.output = "2"
	p.expectOutput(t, "")
}

// Two processes wait for a deposit by a third.
func TestFromSyncAfter(t *testing.T) {
	s := redistest.Start(t)
	binary := sideOfDiff(t, afterProgram, "-").build(t, s.Addr)
	var processes []*exec.Cmd
	for range 2 {
		cmd := exec.CommandContext(t.Context(), binary)
		fatalIf(t, cmd.Start())
		processes = append(processes, cmd)
	}
	redistest.Eventually(t, func() bool { return s.Get("loads") != "" }, "a process waits")

	mu := warlock.NewMutex(s.Client(), "lock:balance", ttl)
	mu.Lock()
	s.Do("SET", "balance", 12)
	mu.Unlock()
	for _, cmd := range processes {
		fatalIf(t, cmd.Wait())
	}
	if got := s.Get("balance"); got != "2" {
		t.Errorf("the balance is %s, want 2", got)
	}
}
