package contract_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

const evictionWarning = "level=WARN msg=\"warlock: Redis may evict held locks"

func limitMemory(s *redistest.Server, limit, policy string) {
	s.Do("CONFIG", "SET", "maxmemory", limit)
	s.Do("CONFIG", "SET", "maxmemory-policy", policy)
}

// A client warns once if its server has a memory limit and evicts, and if it may ask.
func TestEvictionIsLoggedOnce(t *testing.T) {
	for name, c := range map[string]struct {
		limit, policy, rule string
		want                int
	}{
		"evicts":      {"1gb", "volatile-lru", "+@all", 1},
		"no SELECT":   {"1gb", "allkeys-lfu", "-select", 1},
		"no limit":    {"0", "volatile-lru", "+@all", 0},
		"no eviction": {"1gb", "noeviction", "+@all", 0},
		"no INFO":     {"1gb", "volatile-lru", "-info", 0},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				limitMemory(s, c.limit, c.policy)
				setBilling(s, c.rule)
				client, log := s.Client(asBilling), new(redistest.Log)
				logger := warlock.WithLogger(log.Logger())
				locktest.LockOnce(t, warlock.NewMutex(client, locktest.Key, locktest.LongTTL, logger))
				mustMatch(t, warlock.Do(t.Context(), client, "other", locktest.LongTTL, noWork, logger), nil)
				synctest.Wait()
				if log.Count("\n") != c.want || log.Count(evictionWarning) != c.want ||
					log.Count("policy="+c.policy) != c.want {
					t.Errorf("want %d warnings, got %q", c.want, log)
				}
			})
		})
	}
}

func TestEvictionIsLoggedForEachServerOfAQuorum(t *testing.T) {
	redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
		servers := startACLQuorum(t, s)
		limitMemory(servers[0], "1gb", "volatile-lru")
		limitMemory(servers[2], "1gb", "allkeys-lru")
		var clients []redis.UniversalClient
		for _, s := range servers {
			clients = append(clients, s.Client())
		}
		log := new(redistest.Log)
		m := warlock.NewQuorumMutex(clients, locktest.Key, time.Second, warlock.WithLogger(log.Logger()))
		for range 2 {
			locktest.LockOnce(t, m)
			synctest.Wait()
		}
		if log.Count(evictionWarning) != 2 {
			t.Errorf("want two warnings, got %q", log)
		}
		locktest.Contains(t, log.String(),
			servers[0].Addr+" policy=volatile-lru", servers[2].Addr+" policy=allkeys-lru")
	})
}
