package systemtest

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"

	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestMain runs the tests, or what a test wants a process of its own for.
func TestMain(m *testing.M) {
	if role := roles[os.Getenv(roleVar)]; role != nil {
		logging.Disable() // go-redis's: clients are broken on purpose
		role()
		os.Exit(0)
	}
	locktest.Main(m)
}

// Tests that need processes of their own: this test's binary, executed again in
// a role.

const (
	roleVar = "WARLOCK_TEST_ROLE"
	addrVar = "WARLOCK_TEST_ADDR"
	ttlVar  = "WARLOCK_TEST_TTL"
)

var roles = map[string]func(){}

func roleClient() redis.UniversalClient {
	return redis.NewClient(&redis.Options{Addr: os.Getenv(addrVar)})
}

func roleTTL() time.Duration {
	ttl, err := time.ParseDuration(os.Getenv(ttlVar))
	if err != nil {
		panic(err)
	}
	return ttl
}

// A child is a process in a role.
type child struct {
	t      *testing.T
	cmd    *exec.Cmd
	in     io.Writer
	lines  chan string
	stderr *redistest.Log
	exited chan error
}

func startChild(t *testing.T, s *redistest.Server, role string, ttl time.Duration) *child {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), roleVar+"="+role, addrVar+"="+s.Addr, ttlVar+"="+ttl.String())
	c := &child{t: t, cmd: cmd, lines: make(chan string, 100), stderr: new(redistest.Log), exited: make(chan error, 1)}
	cmd.Stderr = c.stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.in = in
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			c.lines <- lines.Text()
		}
		c.exited <- cmd.Wait()
	}()
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // it may have ended
	return c
}

// held returns the token and the ID that the child holds.
func (c *child) held() (fence int64, id string) {
	c.t.Helper()
	line := locktest.Wait(c.t, c.lines, "the child holds")
	if _, err := fmt.Sscanf(line, "held %d %s", &fence, &id); err != nil {
		c.t.Fatalf("the child says %q: %v", line, err)
	}
	return fence, id
}

// kill ends the child as a crash does, and returns when it is dead.
func (c *child) kill() {
	c.t.Helper()
	if err := c.cmd.Process.Kill(); err != nil {
		c.t.Fatal(err)
	}
	locktest.Wait(c.t, c.exited, "the child is dead")
}

func (c *child) stop() {
	c.t.Helper()
	redistest.Stop(c.t, c.cmd.Process)
}
