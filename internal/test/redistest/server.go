// Package redistest provides Redis servers and fault injection for tests.
//
// Most tests run in virtual time: see InBubble. Tests of real processes,
// signals, replicas and clusters call Start, and assert no upper bounds on
// time. A Link injects network faults in either mode.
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

// TB is the part of testing.TB that a server needs. Other programs use a Testbed.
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

	// Admin is a client for inspecting and modifying the server.
	Admin *redis.Client

	// Link carries all clients except Admin. It is nil outside a bubble.
	Link *Link

	tb      TB
	virtual *virtual // nil outside a bubble

	// The process of a real server outside a bubble.
	launcher []string // command that runs the server, or nil to run it directly
	args     []string
	env      []string
	files    []*os.File // inherited by the process
	dir      string     // working directory; created if empty
	node     bool       // whether it is a cluster node
	clock    []byte     // shared with clock.c
	proc     *exec.Cmd
	exited   chan struct{} // closed when proc has exited
}

// StartIfConfigured is like Start, but skips a test unless WARLOCK_REDIS_SERVER is set,
// because the root module's tests must not need a server. Benchmarks always run.
func StartIfConfigured(tb TB, args ...string) *Server {
	tb.Helper()
	if t, isTest := tb.(*testing.T); isTest {
		SkipWithoutServer(t)
	}
	return Start(tb, args...)
}

// SkipWithoutServer skips the test unless WARLOCK_REDIS_SERVER is set.
func SkipWithoutServer(t *testing.T) {
	t.Helper()
	if !useRealServer() {
		t.Skipf("%s=redis-server runs this test, on a real server", serverVariable)
	}
}

// startAttempts is how many ports to try. Another process may take a port first.
const startAttempts = 5

// StartMini starts a miniredis.
func StartMini(tb TB) *Server {
	tb.Helper()
	mini := miniredis.NewMiniRedis()
	for attempt := 1; ; attempt++ {
		err := mini.StartAddr("127.0.0.1:" + strconv.Itoa(FreePort(tb)))
		if err == nil {
			break
		}
		if attempt == startAttempts {
			tb.Fatal(err)
		}
	}
	tb.Cleanup(mini.Close)
	s := &Server{Addr: mini.Addr(), Mini: mini, tb: tb}
	s.Admin = s.Client()
	return s
}

// Start starts a real redis-server with args. It reads two environment variables:
//
//   - WARLOCK_REDIS_SERVER is the path of the redis-server or valkey-server to
//     run, also for cluster nodes and Sentinels. The test fails if it does not
//     exist. The default is the redis-server in PATH.
//   - WARLOCK_REQUIRE_REDIS=1 fails the test, instead of skipping it, if there
//     is no redis-server in PATH.
func Start(tb TB, args ...string) *Server {
	tb.Helper()
	return StartUnder(tb, nil, args...)
}

// StartUnder is like Start, but runs the server under the command line
// launcher. That program must run it in its own process, as valgrind does.
func StartUnder(tb TB, launcher []string, args ...string) *Server {
	tb.Helper()
	s := &Server{tb: tb, launcher: launcher, args: args}
	s.start()
	return s
}

// StartNode starts a real cluster node with args. It serves no slots yet.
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
	for range startAttempts {
		port := strconv.Itoa(freePort(s.tb, offset))
		s.Addr = "127.0.0.1:" + port
		if s.run(append([]string{"--port", port}, args...)) {
			s.Admin = s.Client()
			return
		}
	}
	s.tb.Fatalf("%s failed to start with %q", serverPath(), s.args)
}

// StartSentinel starts a single Sentinel that monitors s under the name master, with args.
func (s *Server) StartSentinel(master string, args ...string) *Server {
	s.tb.Helper()
	host, port := hostPort(s.tb, s)
	file := filepath.Join(s.tb.TempDir(), "sentinel.conf") // Sentinel also writes to it
	config := fmt.Appendf(nil, "sentinel monitor %s %s %s 1\n", master, host, port)
	if err := os.WriteFile(file, config, 0o600); err != nil {
		s.tb.Fatal(err)
	}
	own := strconv.Itoa(FreePort(s.tb))
	sentinel := &Server{Addr: "127.0.0.1:" + own, tb: s.tb}
	s.tb.Cleanup(sentinel.Kill)
	args = append([]string{file, "--sentinel", "--bind", "127.0.0.1", "--port", own}, args...)
	if !sentinel.run(args) {
		s.tb.Fatal("Sentinel failed to start")
	}
	return sentinel
}

const serverVariable = "WARLOCK_REDIS_SERVER"

// serverPath returns the server program; see Start.
func serverPath() string {
	if path := os.Getenv(serverVariable); path != "" {
		return path
	}
	return "redis-server" // in PATH
}

// requireServer skips or fails the test if the server program is missing; see Start.
func requireServer(tb TB) {
	tb.Helper()
	path := os.Getenv(serverVariable)
	if path == "" {
		Require(tb, serverPath())
		return
	}
	if _, err := exec.LookPath(path); err != nil {
		tb.Fatalf("%s is not an executable: %v", serverVariable, err)
	}
}

// Require skips the test if program is missing, or fails it if
// WARLOCK_REQUIRE_REDIS is 1.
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

// run starts the server process and reports whether it became ready.
func (s *Server) run(args []string) bool {
	line := slices.Concat(s.launcher, []string{serverPath()}, args)
	proc := exec.Command(line[0], line[1:]...)
	proc.Env = append(os.Environ(), s.env...)
	proc.ExtraFiles = s.files
	proc.SysProcAttr = killWithParent()
	if err := proc.Start(); err != nil {
		s.tb.Fatal(err)
	}
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = proc.Wait() // the exit status does not matter
	}()
	s.proc, s.exited = proc, exited
	for !isServing(s.Addr, proc.Process.Pid) {
		select {
		case <-exited:
			return false
		case <-time.After(time.Millisecond):
		}
	}
	return true
}

// isServing reports whether process pid replies at addr. Accepting a connection
// is not enough: another test's server may have the port, or the server may
// still exit because its cluster bus port is taken.
func isServing(addr string, pid int) bool {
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
		if strings.HasPrefix(lines.Text(), "-") { // it requires a password
			return true
		}
	}
	return false
}

// Kill simulates a crash: the server stops without saving.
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
		_ = s.proc.Process.Kill() // it may have exited already
		<-s.exited
	}
}

// ShutDown sends SHUTDOWN NOSAVE to a real server and waits for it to exit.
func (s *Server) ShutDown() {
	s.tb.Helper()
	once := s.Client(func(o *redis.Options) { o.MaxRetries = -1 })
	if err := once.ShutdownNoSave(context.Background()).Err(); err != nil {
		s.tb.Fatal(err)
	}
	<-s.exited
}

// Restart starts an empty server at the same address after Kill. In a bubble it
// replaces s.Mini.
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
		// A child process that is being forked holds the closed listener until exec.
		Eventually(s.tb, func() bool { return s.Mini.Restart() == nil }, "miniredis restarts")
		return
	}
	if !s.run(s.proc.Args[len(s.launcher)+1:]) {
		s.tb.Fatalf("%s failed to restart at %s", serverPath(), s.Addr)
	}
}

// Pause freezes the server: connections stay open but get no replies. In a bubble,
// Admin still works. Outside one, it skips the test on systems without SIGSTOP.
func (s *Server) Pause() {
	s.tb.Helper()
	if s.virtual != nil {
		s.Link.Freeze()
		return
	}
	Stop(s.tb, s.proc.Process)
}

// Resume undoes Pause.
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

// Dial connects to the server the way its clients do.
func (s *Server) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if s.virtual != nil {
		return s.Link.Dialer(s.virtual.dial)(ctx, network, addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// Client returns a new client for the server, which is closed when the test ends.
func (s *Server) Client(change ...func(*redis.Options)) *redis.Client {
	opts := &redis.Options{Addr: s.Addr}
	if s.virtual != nil {
		opts.Dialer, opts.PoolSize = s.Dial, 1000 // see AllowPoolWaits
		// The write buffers keep their sizes, which decide what a Link takes for one request.
		opts.ReadBufferSize, opts.PipelineReadBufferSize = 1024, 1024
		// go-redis retries this handshake under a mutex, which can stall a bubble.
		opts.MaintNotificationsConfig = &maintnotifications.Config{
			Mode: maintnotifications.ModeDisabled,
		}
	} else {
		// The default timeouts would be upper bounds on real time.
		opts.DialTimeout, opts.ReadTimeout = HangTimeout, HangTimeout
	}
	for _, c := range change {
		c(opts)
	}
	client := redis.NewClient(opts)
	s.tb.Cleanup(func() { _ = client.Close() }) // the test may have closed it
	return client
}

// Do runs a command through Admin and returns its reply. An error fails the test.
func (s *Server) Do(words ...any) any {
	s.tb.Helper()
	reply, err := s.Admin.Do(context.Background(), words...).Result()
	if err != nil && err != redis.Nil {
		s.tb.Fatalf("%v: %v", words, err)
	}
	return reply
}

// Get returns the value of key, or "" if it does not exist.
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

// TTL returns key's remaining TTL, which is negative if it has none or is missing.
func (s *Server) TTL(key string) time.Duration {
	s.tb.Helper()
	ttl, err := s.Admin.PTTL(context.Background(), key).Result()
	if err != nil {
		s.tb.Fatal(err)
	}
	return ttl
}

// Expire simulates the expiry of key by deleting it.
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
