package contract_test

import (
	"bufio"
	"context"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/lock"
	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// databaseThree has the ways to give a client database 3.
var databaseThree = map[string]func(*redis.Options){
	"DB": func(o *redis.Options) { o.DB = 3 },
	"OnConnect": func(o *redis.Options) {
		o.OnConnect = func(ctx context.Context, c *redis.Conn) error { return c.Select(ctx, 3).Err() }
	},
	"a proxy": func(o *redis.Options) {
		dial := o.Dialer
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dial(ctx, network, addr)
			if err == nil {
				_, _ = conn.Write([]byte("*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n"))
				_, err = bufio.NewReader(conn).ReadString('\n')
			}
			return conn, err
		}
	},
}

// leaveOnDatabase leaves a connection of each of client's pools on db.
func leaveOnDatabase(t *testing.T, client *redis.Client, db int) {
	t.Helper()
	mustMatch(t, client.Do(t.Context(), "SELECT", db).Err(), nil)
	pipe := client.Pipeline()
	pipe.Select(t.Context(), db)
	_, err := pipe.Exec(t.Context())
	mustMatch(t, err, nil)
}

// wantOnlyDatabase fails the test unless db is the only one with keys.
func wantOnlyDatabase(t *testing.T, s *redistest.Server, db string) {
	t.Helper()
	info := s.Admin.Info(t.Context(), "keyspace").Val()
	if strings.Count(info, ":keys=") != 1 || !strings.Contains(info, db+":keys=") {
		t.Errorf("want keys only in %s, got %q", db, info)
	}
}

// Locks stay in the client's database, whether the program selects another before the first lock or
// after it.
func TestSelectMovesNoLock(t *testing.T) {
	for name, option := range databaseThree {
		for when, early := range map[string]bool{"before": true, "after": false} {
			t.Run(name+"/"+when, func(t *testing.T) {
				redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
					client := s.Client(option)
					if !early {
						locktest.LockOnce(t, mutexOf(client))
					}
					leaveOnDatabase(t, client, 5)
					useEveryCall(t, client, s.Client(databaseThree["DB"]))
					wantOnlyDatabase(t, s, "db3")
				})
			})
		}
	}
}

// useEveryCall checks that client and other share their locks, singly and in batches.
func useEveryCall(t *testing.T, client, other *redis.Client) {
	const ttl = 3 * time.Second
	ctx, ids := t.Context(), numberedIDs(100)
	for _, c := range [][2]*redis.Client{{other, client}, {client, other}} {
		unlock, err := warlock.NewKeyed(c[0], locktest.Prefix, ttl).LockAll(ctx, ids...)
		mustMatch(t, err, nil)
		time.Sleep(2 * ttl) // renewals
		var tries sync.WaitGroup
		k := warlock.NewKeyed(c[1], locktest.Prefix, ttl)
		for _, id := range ids {
			tries.Go(func() {
				if k.TryLock(id) {
					t.Errorf("%s has two holders", id)
					k.Unlock(id)
				}
			})
		}
		tries.Wait()
		key := locktest.Prefix + ids[0]
		wantListed(t, c[1], len(ids))
		holder := locktest.Inspect(t, c[1], key).Holders[0].ID
		mustMatch(t, warlock.Extend(ctx, c[1], key, holder, ttl), nil)
		mustMatch(t, warlock.Release(ctx, c[1], key, holder), nil)
		unlock()
		for _, opts := range [][]warlock.Option{
			nil, {warlock.WithShared()}, {warlock.WithLimit(2)}, {warlock.WithMinHold(ttl)},
		} {
			mustMatch(t, warlock.Do(ctx, c[1], key, ttl, noWork, opts...), nil)
		}
	}
}

func wantListed(t *testing.T, client redis.UniversalClient, want int) {
	t.Helper()
	got := 0
	for _, err := range warlock.List(t.Context(), client, locktest.Prefix+"*") {
		mustMatch(t, err, nil)
		got++
	}
	if got != want {
		t.Errorf("List finds %d locks, want %d", got, want)
	}
}

// List may be a client's first call, and leaves the connections where the program has put them.
func TestSelectHidesNoLockFromList(t *testing.T) {
	for name, option := range databaseThree {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				holder, client := mutexOf(s.Client(option)), s.Client(option)
				holder.Lock()
				defer holder.Unlock()
				leaveOnDatabase(t, client, 5)
				wantListed(t, client, 1)
				if db := client.ClientInfo(t.Context()).Val().DB; db != 5 {
					t.Errorf("the program's connection is now on database %d", db)
				}
			})
		})
	}
}

// The database that OnConnect chooses counts even if a pooled connection is on that of the options.
func TestSelectOfTheDefaultDatabaseMovesNoLock(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		client := s.Client(databaseThree["OnConnect"])
		leaveOnDatabase(t, client, 0)
		locktest.LockOnce(t, mutexOf(client))
		wantOnlyDatabase(t, s, "db3")
	})
}

// A user who may not select is denied that once, and one who may not write can still inspect.
func TestLocksWithoutTheRightToSelect(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		locktest.SetUser(s, "on", "nopass", "~*", "&*", "+@all", "-select")
		login := func(o *redis.Options) { o.Username, o.Password = locktest.User, "any" }
		m := mutexOf(s.Client(login))
		for range 3 {
			locktest.LockOnce(t, m)
		}
		if log := s.Admin.ACLLog(t.Context(), 10).Val(); len(log) != 1 || log[0].Count != 1 {
			t.Errorf("ACL LOG has %d entries, want one denial", len(log))
		}
		m.Lock()
		locktest.SetUser(s, "+select", "-set")
		if len(locktest.Inspect(t, s.Client(login), locktest.Key).Holders) != 1 {
			t.Error("Inspect finds the lock free")
		}
		m.Unlock()
	})
}

// On Valkey, a user may be confined to one database.
func TestLocksWithTheRightToOneDatabase(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		locktest.SetUser(s, "on", "nopass", "~*", "&*", "+@all")
		if err := s.Admin.ACLSetUser(t.Context(), locktest.User, "db=3").Err(); err != nil {
			t.Skip("this server has no permissions for databases:", err)
		}
		login := func(o *redis.Options) { o.Username, o.Password = locktest.User, "any" }
		locktest.LockOnce(t, mutexOf(s.Client(login, databaseThree["DB"])))
		wantOnlyDatabase(t, s, "db3")
	})
}

// A client looks for its database with a key of ours, even if its first script is a probe.
func TestFindingTheDatabaseTouchesNoData(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("HSET", locktest.Key, "field", "value")
		l, err := protocol.New(lock.DirectOf(s.Client()), locktest.Key)
		mustMatch(t, err, nil)
		mustMatch(t, l.Probe(t.Context(), "subscriber"), nil)
	})
}

// A Valkey cluster may have several databases.
func TestSelectMovesNoLockOnACluster(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		if len(s.Admin.ConfigGet(t.Context(), "cluster-databases").Val()) == 0 {
			t.Skip("a cluster of this server has one database")
		}
		node := redistest.StartInBubble(t, append(redistest.NodeArgs, "--cluster-databases", "16")...)
		node.ServeAllSlots()
		client := clusterClientOf(t, node)
		mustMatch(t, client.Do(t.Context(), "SELECT", 5).Err(), nil)
		m := warlock.NewMutex(client, locktest.Key, locktest.LongTTL)
		m.Lock()
		defer m.Unlock()
		wantOnlyDatabase(t, node, "db0")
		wantListed(t, client, 1)
	})
}

// A transient error does not stop Inspect from learning the database.
func TestSelectAfterAFailedInspect(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		holder, client := mutexOf(s.Client()), s.Client()
		holder.Lock()
		defer holder.Unlock()
		s.Do("CONFIG", "SET", "min-replicas-to-write", 1)
		_, _ = warlock.Inspect(t.Context(), client, locktest.Key)
		s.Do("CONFIG", "SET", "min-replicas-to-write", 0)
		leaveOnDatabase(t, client, 5)
		if len(locktest.Inspect(t, client, locktest.Key).Holders) != 1 {
			t.Error("Inspect finds the lock free")
		}
	})
}

// staysSelected wraps a script. It fails if the script ends in another database than DB, where
// Kvrocks and Dragonfly 1 would leave the connection.
const staysSelected = `
local server, db = redis, 'DB'
local redis = {call = server.call, error_reply = server.error_reply, pcall = function(name, ...)
  local reply = server.pcall(name, ...)
  db = name == 'SELECT' and not reply.err and tostring(...) or db
  return reply
end}
local reply = (function() SCRIPT end)()
return db == 'DB' and reply or server.error_reply('WRONGTYPE it ends in database ' .. db)`

func TestSelectingScriptsEndInTheClientsDatabase(t *testing.T) {
	for _, db := range []int{0, 3} {
		redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
			client := s.Client(func(o *redis.Options) { o.DB = db })
			redistest.ChangeScripts(client, func(source string) string {
				wrapper := strings.ReplaceAll(staysSelected, "DB", strconv.Itoa(db))
				return strings.Replace(wrapper, "SCRIPT", source, 1)
			})
			locktest.LockOnce(t, mutexOf(client))
		})
	}
}
