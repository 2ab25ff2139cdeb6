// Package redistest gives tests their Redis servers, and the means to break them.
//
// Most tests run in virtual time: see InBubble. Those of real processes, signals,
// replicas and clusters call Start, and assert no upper bound on time. A Line breaks
// the network in both.
package redistest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// TB is what a server needs of its test. A program that is no test has a
// Testbed.
type TB interface {
	Helper()
	Cleanup(f func())
	TempDir() string
	Fatal(args ...any)
	Fatalf(format string, args ...any)
	Skip(args ...any)
	Skipf(format string, args ...any)
}

// A Server is a Redis server that stops with its test.
type Server struct {
	Addr string
	Mini *miniredis.Miniredis // nil for a real server

	// Admin is a client for looking into the server and for changing it.
	Admin *redis.Client

	// Link is the network of all clients but Admin. It is nil outside a bubble.
	Link *Link

	tb      TB
	virtual *virtual // nil outside a bubble

	// The process of a real server outside a bubble.
	by    []string // the command line that runs the server; nil: it runs by itself
	args  []string
	env   []string
	files []*os.File // that it inherits
	dir   string     // in which it works; empty: a new one
	node  bool       // of a cluster
	clock []byte     // shared with clock.c
	proc  *exec.Cmd
	gone  chan struct{} // closed when proc has ended
}

// StartNamed is Start for the root module, whose tests need no server: it skips a
// test unless WARLOCK_REDIS_SERVER names one. A benchmark always has a server.
func StartNamed(tb TB, args ...string) *Server {
	tb.Helper()
	if t, isTest := tb.(*testing.T); isTest {
		SkipUnlessNamed(t)
	}
	return Start(tb, args...)
}

// SkipUnlessNamed skips the test unless WARLOCK_REDIS_SERVER names a server.
func SkipUnlessNamed(t *testing.T) {
	t.Helper()
	if !named() {
		t.Skipf("%s=redis-server runs this test, on a real server", serverVariable)
	}
}

// tries is how often a server is started on another port: another process may
// take a port before the server does.
const tries = 5

// StartMini starts a miniredis.
func StartMini(tb TB) *Server {
	tb.Helper()
	mini := miniredis.NewMiniRedis()
	for try := 1; ; try++ { // another process, or test, may take the port first
		err := mini.StartAddr("127.0.0.1:" + strconv.Itoa(FreePort(tb)))
		if err == nil {
			break
		}
		if try == tries {
			tb.Fatal(err)
		}
	}
	tb.Cleanup(mini.Close)
	s := &Server{Addr: mini.Addr(), Mini: mini, tb: tb}
	s.Admin = s.Client()
	return s
}

// Start starts a real redis-server with args. Two environment variables matter:
//
//   - WARLOCK_REDIS_SERVER is the path of a redis-server or a valkey-server.
//     Tests start this program, also as a node of a cluster and as a Sentinel.
//     If the path names no program, the test fails. If the variable is empty,
//     tests start the redis-server in PATH.
//   - WARLOCK_REQUIRE_REDIS set to 1 fails a test that finds no redis-server in
//     PATH. Otherwise the test is skipped.
func Start(tb TB, args ...string) *Server {
	tb.Helper()
	return StartUnder(tb, nil, args...)
}

// StartUnder is Start for a server that another program runs in its own process,
// as valgrind does. The command line of that program is by.
func StartUnder(tb TB, by []string, args ...string) *Server {
	tb.Helper()
	s := &Server{tb: tb, by: by, args: args}
	s.start()
	return s
}

// StartNode starts a real redis-server with args as the node of a cluster,
// which serves no slots yet.
func StartNode(tb TB, args ...string) *Server {
	tb.Helper()
	args = append([]string{"--cluster-enabled", "yes", "--cluster-node-timeout", "5000"}, args...)
	s := &Server{tb: tb, node: true, args: args}
	s.start()
	return s
}

func (s *Server) start() {
	s.tb.Helper()
	requireServer(s.tb)
	if s.dir == "" {
		s.dir = s.tb.TempDir()
	}
	args := append([]string{
		"--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--dir", s.dir,
	}, s.args...)
	s.tb.Cleanup(s.Kill)
	offset := 0
	if s.node {
		offset = busOffset
	}
	for range tries {
		port := strconv.Itoa(freePort(s.tb, offset))
		s.Addr = "127.0.0.1:" + port
		if s.run(append([]string{"--port", port}, args...)) {
			s.Admin = s.Client()
			return
		}
	}
	s.tb.Fatalf("%s does not start with %q", serverPath(), s.args)
}

// StartSentinel starts a Sentinel that watches s under the name master, alone.
func (s *Server) StartSentinel(master string) *Server {
	s.tb.Helper()
	host, port := hostPort(s.tb, s)
	file := filepath.Join(s.tb.TempDir(), "sentinel.conf") // which Sentinel writes to as well
	if err := os.WriteFile(file, fmt.Appendf(nil, "sentinel monitor %s %s %s 1\n", master, host, port), 0o600); err != nil {
		s.tb.Fatal(err)
	}
	own := strconv.Itoa(FreePort(s.tb))
	sentinel := &Server{Addr: "127.0.0.1:" + own, tb: s.tb}
	s.tb.Cleanup(sentinel.Kill)
	if !sentinel.run([]string{file, "--sentinel", "--bind", "127.0.0.1", "--port", own}) {
		s.tb.Fatal("the Sentinel does not start")
	}
	return sentinel
}

const serverVariable = "WARLOCK_REDIS_SERVER"

// serverPath returns the program that a real server runs, see Start.
func serverPath() string {
	if path := os.Getenv(serverVariable); path != "" {
		return path
	}
	return "redis-server" // in PATH
}

// requireServer ends the test if the program of a real server is missing, see
// Start.
func requireServer(tb TB) {
	tb.Helper()
	path := os.Getenv(serverVariable)
	if path == "" {
		Require(tb, serverPath())
		return
	}
	if _, err := exec.LookPath(path); err != nil {
		tb.Fatalf("%s names no program: %v", serverVariable, err)
	}
}

// Require skips the test if there is no such program, or fails it if the
// environment variable WARLOCK_REQUIRE_REDIS is 1.
func Require(tb TB, program string) {
	tb.Helper()
	if _, err := exec.LookPath(program); err == nil {
		return
	}
	if os.Getenv("WARLOCK_REQUIRE_REDIS") == "1" {
		tb.Fatalf("there is no %s in PATH, and WARLOCK_REQUIRE_REDIS=1", program)
	}
	tb.Skipf("there is no %s in PATH: install it", program)
}

// run starts a process and reports whether it came to answer.
func (s *Server) run(args []string) bool {
	line := slices.Concat(s.by, []string{serverPath()}, args)
	proc := exec.Command(line[0], line[1:]...)
	proc.Env = append(os.Environ(), s.env...)
	proc.ExtraFiles = s.files
	proc.SysProcAttr = endWithTest()
	if err := proc.Start(); err != nil {
		s.tb.Fatal(err)
	}
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		_ = proc.Wait() // how it ended is of no interest
	}()
	s.proc, s.gone = proc, gone
	for !answers(s.Addr, proc.Process.Pid) {
		select {
		case <-gone:
			return false
		case <-time.After(time.Millisecond):
		}
	}
	return true
}

// answers reports whether the process pid answers at addr. Another test's server
// may have taken the port first. A server that only listens may still end,
// because the port of its cluster's bus is taken.
func answers(addr string, pid int) bool {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(HangTimeout)); err != nil {
		return false
	}
	if _, err := io.WriteString(conn, "INFO server\r\n"); err != nil {
		return false
	}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		if id, ok := strings.CutPrefix(lines.Text(), "process_id:"); ok {
			return id == strconv.Itoa(pid)
		}
		if strings.HasPrefix(lines.Text(), "-") { // it demands a password
			return true
		}
	}
	return false
}

// Kill ends the server as a crash does: nothing is saved.
func (s *Server) Kill() {
	if s.virtual != nil {
		s.Link.Down()
		s.virtual.current().Close()
		return
	}
	if s.Mini != nil {
		s.Mini.Close()
		return
	}
	if s.proc != nil {
		_ = s.proc.Process.Kill() // it may have ended by itself
		<-s.gone
	}
}

// ShutDown lets a real server end by itself, and waits until it has ended.
func (s *Server) ShutDown() {
	s.tb.Helper()
	once := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
	if err := once.ShutdownNoSave(context.Background()).Err(); err != nil {
		s.tb.Fatal(err)
	}
	<-s.gone
}

// Restart starts the server anew after Kill, empty and under the same address. In
// a bubble it has a new s.Mini.
func (s *Server) Restart() {
	s.tb.Helper()
	if s.virtual != nil {
		s.boot()
		s.Link.Thaw()
		s.Link.Up()
		return
	}
	if s.Mini != nil {
		s.Mini.FlushAll()
		// A process that is being started holds the closed listener until it is
		// executed.
		Eventually(s.tb, func() bool { return s.Mini.Restart() == nil }, "the miniredis starts again")
		return
	}
	if !s.run(s.proc.Args[len(s.by)+1:]) {
		s.tb.Fatalf("%s does not start again at %s", serverPath(), s.Addr)
	}
}

// Pause stops the server: connections stay, and are not answered. In a bubble,
// Admin is still answered. Outside, it skips the test on systems without SIGSTOP.
func (s *Server) Pause() {
	s.tb.Helper()
	if s.virtual != nil {
		s.Link.Freeze()
		return
	}
	Stop(s.tb, s.proc.Process)
}

// Resume lets a paused server go on.
func (s *Server) Resume() {
	s.tb.Helper()
	if s.virtual != nil {
		s.Link.Thaw()
		return
	}
	Continue(s.tb, s.proc.Process)
}

// BreakSubscriptions closes the connections on which clients have subscribed.
func (s *Server) BreakSubscriptions() {
	s.tb.Helper()
	if s.virtual != nil {
		s.Link.BreakSubscriptions()
		return
	}
	s.Do("CLIENT", "KILL", "TYPE", "pubsub")
}

// Dial connects as the clients of the server do.
func (s *Server) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if s.virtual != nil {
		return s.Link.Dialer(s.virtual.dial)(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// Client returns a new client of the server, which is closed with the test.
func (s *Server) Client(change ...func(*redis.Options)) *redis.Client {
	opts := &redis.Options{Addr: s.Addr}
	if s.virtual != nil {
		opts.Dialer, opts.PoolSize = s.Dial, 1000 // see AllowPoolWaits
		// go-redis holds a mutex while it retries this handshake, which can stop a bubble's time.
		opts.MaintNotificationsConfig = &maintnotifications.Config{
			Mode: maintnotifications.ModeDisabled,
		}
	} else {
		// The timeouts of go-redis are bounds on real time too.
		opts.DialTimeout, opts.ReadTimeout = HangTimeout, HangTimeout
	}
	for _, c := range change {
		c(opts)
	}
	client := redis.NewClient(opts)
	s.tb.Cleanup(func() { _ = client.Close() }) // the test may have closed it
	return client
}

// Do runs a command as the administrator and returns its reply.
func (s *Server) Do(words ...any) any {
	s.tb.Helper()
	reply, err := s.Admin.Do(context.Background(), words...).Result()
	if err != nil && err != redis.Nil {
		s.tb.Fatalf("%v: %v", words, err)
	}
	return reply
}

// Get returns the string under key, and "" if there is none.
func (s *Server) Get(key string) string {
	s.tb.Helper()
	value, _ := s.Do("GET", key).(string)
	return value
}

// Keys returns the names of all keys.
func (s *Server) Keys() []string {
	s.tb.Helper()
	keys, err := s.Admin.Keys(context.Background(), "*").Result()
	if err != nil {
		s.tb.Fatal(err)
	}
	return keys
}

// TTL returns how long key has to live; negative if it has no end or is not
// there.
func (s *Server) TTL(key string) time.Duration {
	s.tb.Helper()
	ttl, err := s.Admin.PTTL(context.Background(), key).Result()
	if err != nil {
		s.tb.Fatal(err)
	}
	return ttl
}

// Expire ends key as if its time were over.
func (s *Server) Expire(key string) {
	s.tb.Helper()
	s.Do("DEL", key)
}

// Info returns one field of the server's INFO.
func (s *Server) Info(field string) string {
	s.tb.Helper()
	info, err := s.Admin.Info(context.Background(), "everything").Result()
	if err != nil {
		s.tb.Fatal(err)
	}
	for line := range strings.Lines(info) {
		if value, ok := strings.CutPrefix(line, field+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	s.tb.Fatalf("the server's INFO has no %s", field)
	return ""
}
