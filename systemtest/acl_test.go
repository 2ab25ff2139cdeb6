package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jonboulle/clockwork"
	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// aclTimeout bounds every wait. It is far shorter than the ttl, so no test
// passes because a key has expired.
const aclTimeout = time.Minute

// The rows of the table of additional permissions in operations.md.
const (
	aclList     = "`List`, and `warlock ls`, `top` and `serve`"
	aclReplicas = "`WithReplicas`"
	aclCluster  = "a `redis.ClusterClient`"
	aclQuorum   = "a quorum"
)

// An aclSetup is a deployment of Redis and the scenarios that run on it.
type aclSetup struct {
	name      string
	start     func(*testing.T) *aclServers
	rows      []string // of operations.md
	scenarios []aclScenario
	reported  string // the command whose denial some scenario must report; "*": all but aclOptional
}

var aclSetups = []aclSetup{
	{"server", startACLServer, []string{aclList, aclReplicas}, serverScenarios(), "*"},
	{"cluster", startACLCluster, []string{aclList, aclCluster}, clusterScenarios(), "scan"},
	{"moving slot", startACLCluster, []string{aclCluster}, movingSlotScenarios(), "asking"},
	{"quorum", startACLQuorum, []string{aclQuorum}, quorumScenarios(), "info"},
}

// The ACL in operations.md allows all that locks do. With any one command removed from it,
// each call either works or reports that command.
func TestDeniedCommandsAreNamed(t *testing.T) {
	for _, setup := range aclSetups {
		t.Run(setup.name, func(t *testing.T) {
			t.Parallel()
			servers, rules := setup.start(t), documentedACL(t, setup.rows)
			t.Run("complete", func(t *testing.T) {
				t.Parallel()
				setup.run(t, servers, rules, "")
				servers.checkNothingDenied(t)
			})
			for i, rule := range rules {
				if command, ok := strings.CutPrefix(rule, "+"); ok {
					t.Run("without "+command, func(t *testing.T) {
						t.Parallel()
						setup.run(t, servers, slices.Delete(slices.Clone(rules), i, i+1), command)
					})
				}
			}
		})
	}
}

// documentedACL returns the rules of the ACL in operations.md, with those of some table rows.
func documentedACL(t *testing.T, rows []string) (rules []string) {
	t.Helper()
	page, err := os.ReadFile("../docs/operations.md")
	if err != nil {
		t.Fatal(err)
	}
	patterns := []string{"ACL SETUSER billing (.*)"}
	for _, row := range rows {
		patterns = append(patterns, regexp.QuoteMeta("| "+row+" | `")+"(.*)` \\|")
	}
	for _, pattern := range patterns {
		match := regexp.MustCompile("(?m)^" + pattern + "$").FindSubmatch(page)
		if match == nil {
			t.Fatalf("no line of operations.md matches %s", pattern)
		}
		rules = append(rules, strings.Fields(strings.ReplaceAll(string(match[1]), `\|`, "|"))...)
	}
	return rules
}

// run runs the scenarios as a user with those rules, which lack the command denied. They share
// clients, because warlock classifies a denial by what a client was allowed earlier.
func (s aclSetup) run(t *testing.T, servers *aclServers, rules []string, denied string) {
	user := "billing-" + denied
	words := []any{"ACL", "SETUSER", user}
	for _, rule := range rules {
		words = append(words, rule)
	}
	for _, server := range servers.all {
		server.Do(words...)
	}
	clients, reported := servers.connect(t, user), false
	for _, scenario := range s.scenarios {
		t.Run(scenario.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), aclTimeout)
			defer cancel()
			c := &aclCase{
				T: t, ctx: ctx, servers: servers, user: user, clients: clients, denied: denied,
				key:   fmt.Sprint(locktest.Prefix, servers.keys.Add(1), ":lock"),
				clock: clockwork.NewFakeClock(),
			}
			scenario.run(c)
			c.checkLog()
			reported = reported || c.reported
		})
	}
	needed := s.reported == "*" && !slices.Contains(aclOptional, denied) || s.reported == denied
	if needed && !reported {
		t.Errorf("no scenario reports %s: it is not needed, or not covered", denied)
	}
}

// aclOptional lists what locks on one server silently do without.
var aclOptional = []string{"", "pubsub|numsub", "cluster|info"}

// aclServers are the running servers of an aclSetup.
type aclServers struct {
	all []*redistest.Server

	// connect returns the clients of a user: one for each server of a quorum, otherwise one.
	connect func(t *testing.T, user string) []redis.UniversalClient

	admins []redis.UniversalClient // may do everything
	keys   atomic.Int64            // numbers the keys
	slots  sync.Map                // that a case is moving
	moving sync.Mutex              // two nodes that MIGRATE to each other block each other
}

// connectEach connects to each server with options that need SELECT and CLIENT SETNAME.
func (s *aclServers) connectEach(t *testing.T, user string) (clients []redis.UniversalClient) {
	for _, server := range s.all {
		client := redis.NewClient(&redis.Options{
			Addr: server.Addr, Username: user, Password: "secret", DB: 1, ClientName: "billing",
			ReadTimeout: aclTimeout,
		})
		t.Cleanup(func() { _ = client.Close() })
		clients = append(clients, client)
	}
	return clients
}

// connectCluster connects with options that need READONLY and PING.
func (s *aclServers) connectCluster(t *testing.T, user string) []redis.UniversalClient {
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{s.all[0].Addr, s.all[1].Addr}, Username: user, Password: "secret",
		ClientName: "billing", RouteByLatency: true, ReadTimeout: aclTimeout,
		MinRetryBackoff: -1, MaxRetryBackoff: -1,
	})
	t.Cleanup(func() { _ = client.Close() })
	return []redis.UniversalClient{client}
}

func (s *aclServers) addAdmins(t *testing.T) *aclServers {
	for _, server := range s.all {
		server.Admin = server.Client(func(o *redis.Options) { o.ReadTimeout = aclTimeout })
		server.Do("ACL", "SETUSER", "admin", "on", ">secret", "~*", "&*", "+@all")
		server.Do("CONFIG", "SET", "acllog-max-len", 10000)
	}
	s.admins = s.connect(t, "admin")
	return s
}

func startACLServer(t *testing.T) *aclServers {
	master := redistest.Start(t, "--repl-diskless-sync-delay", "0")
	redistest.Start(t, append([]string{"--replicaof"}, strings.Split(master.Addr, ":")...)...)
	redistest.Eventually(t, func() bool {
		master.Do("SET", "replicated", 1)
		return master.Do("WAIT", 1, 100) == int64(1)
	}, "the replica acknowledges writes")
	s := &aclServers{all: []*redistest.Server{master}}
	s.connect = s.connectEach
	return s.addAdmins(t)
}

func startACLCluster(t *testing.T) *aclServers {
	s := new(aclServers)
	for range 2 {
		s.all = append(s.all, redistest.StartNode(t, "--cluster-node-timeout", "60000"))
	}
	redistest.Cluster(t, s.all[0], s.all[1])
	s.connect = s.connectCluster
	return s.addAdmins(t)
}

func startACLQuorum(t *testing.T) *aclServers {
	s := &aclServers{all: []*redistest.Server{
		redistest.Start(t), redistest.Start(t), redistest.Start(t),
	}}
	s.connect = s.connectEach
	for i, admin := range s.addAdmins(t).admins { // new servers would not vote for a ttl
		memory := fmt.Sprint(s.all[i].Info("run_id"), " 0 ", locktest.Long.Milliseconds())
		if err := admin.Set(t.Context(), protocol.MemoryKey, memory, time.Hour).Err(); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// checkNothingDenied fails the test if a server denied anything to the user with the complete
// ACL, apart from optional parts of go-redis's handshake.
func (s *aclServers) checkNothingDenied(t *testing.T) {
	for _, server := range s.all {
		entries, err := server.Admin.ACLLog(t.Context(), 10000).Result()
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			optional := []string{"client", "client|setinfo", "client|maint_notifications"}
			if e.Username == "billing-" && !slices.Contains(optional, e.Object) {
				t.Errorf("operations.md does not allow %s", e.Object)
			}
		}
	}
}

// An aclCase is one run of a scenario, on a key of its own.
type aclCase struct {
	*testing.T
	ctx      context.Context
	servers  *aclServers
	user     string
	clients  []redis.UniversalClient // of the user
	denied   string                  // the command, as ACLs write it; "": none
	key      string
	clock    *clockwork.FakeClock // of the rivals
	log      redistest.Log        // of the user's locks
	reported bool                 // an error or a log line has named the command
}

// blamed matches each place in which a message says that a command is denied.
var blamed = regexp.MustCompile(
	`run the '(\w+)|\(command ([A-Z]+)\)|allow the user ([A-Z]+)|([A-Z]+) by a script`)

// checkNames fails the test unless text blames the denied command, and no other.
func (c *aclCase) checkNames(text string) {
	c.Helper()
	want, _, _ := strings.Cut(c.denied, "|")
	matches := blamed.FindAllStringSubmatch(text, -1)
	if len(matches) == 0 {
		c.Fatalf("names no command: %s", text)
	}
	for _, match := range matches {
		if got := strings.Join(match[1:], ""); !strings.EqualFold(got, want) {
			c.Fatalf("blames %s: %s", got, text)
		}
	}
	if strings.Contains(text, "accepted before") {
		c.Fatalf("takes the denial for a temporary one: %s", text)
	}
	c.reported = true
}

// failed reports whether a call of the user has failed. It fails the test unless the error
// names the denied command and claims nothing else.
func (c *aclCase) failed(err error) bool {
	c.Helper()
	if err == nil {
		return false
	}
	if errors.Is(err, warlock.ErrNotDurable) && stalled.MatchString(err.Error()) {
		return true
	}
	for _, untrue := range []error{
		warlock.ErrUnavailable, warlock.ErrNotAcquired, warlock.ErrNotHeld, warlock.ErrLeaseLost,
		warlock.ErrNotDurable, context.DeadlineExceeded,
	} {
		if errors.Is(err, untrue) {
			c.Fatalf("the error is %q: %v", untrue, err)
		}
	}
	if errors.As(err, new(warlock.BusyError)) {
		c.Fatalf("the error is a BusyError: %v", err)
	}
	c.checkNames(err.Error())
	return true
}

// stalled matches what warlock truthfully reports when the machine stalls for seconds.
var stalled = regexp.MustCompile(
	`replicas have it within|has not answered for a while|i/o timeout|votes again`)

func (c *aclCase) checkLog() {
	c.Helper()
	for line := range strings.Lines(c.log.String()) {
		if !stalled.MatchString(line) {
			c.checkNames(line)
		}
	}
}

// must fails the test if a call of an administrator has failed.
func (c *aclCase) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatalf("as administrator: %v", err)
	}
}

// await waits until cond holds. Meanwhile it runs the rivals' clock fast, so that a waiter whom
// the user could not notify retries soon.
func (c *aclCase) await(what string, cond func() bool) {
	c.Helper()
	for !cond() {
		select {
		case <-c.ctx.Done():
			c.Fatalf("timed out waiting until %s; the log has: %s", what, &c.log)
		case <-time.After(2 * time.Millisecond):
			c.clock.Advance(100 * time.Millisecond)
		}
	}
}

// everywhere reports whether cond holds for the lock on each server that keeps it.
func (c *aclCase) everywhere(cond func(warlock.Status) bool) bool {
	c.Helper()
	for _, admin := range c.servers.admins {
		status, err := warlock.Inspect(context.Background(), admin, c.key)
		c.must(err)
		if !cond(status) {
			return false
		}
	}
	return true
}
