package protocol_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// work is what one call of a script has made the server do.
type work struct {
	commands int
	elements int // of arguments and replies, and those that a command freed or skipped
}

// metered wraps a script, and appends its work to the list "work". It knows only commands whose
// cost is that of their elements, times a logarithm.
const metered = `
local server, commands, elements = redis, 0, 0
local known = ' DEL GET HDEL HGET HMGET HSET PEXPIRE PTTL PUBLISH PUBSUB SET TIME UNLINK ZADD ' ..
  'ZCARD ZCOUNT ZRANGE ZRANGEBYSCORE ZRANK ZREM ZREVRANGEBYSCORE ZSCORE '
local function size(key)
  local length = ({zset = 'ZCARD', hash = 'HLEN'})[server.call('TYPE', key).ok]
  return length and server.call(length, key) or 0
end
local function meter(call)
  return function(name, ...)
    assert(string.find(known, ' ' .. name .. ' ', 1, true), 'unknown cost: ' .. name)
    local args = {...}
    for i, arg in ipairs(args) do
      if name == 'DEL' or name == 'SET' and i == 1 then
        elements = elements + size(arg) -- UNLINK frees them in the background
      elseif arg == 'LIMIT' then
        elements = elements + args[i + 1]
      end
    end
    local reply = call(name, ...)
    commands = commands + 1
    elements = elements + #args + (type(reply) == 'table' and #reply or 1)
    return reply
  end
end
local redis = {call = meter(server.call), pcall = meter(server.pcall)}
local reply = (function() SCRIPT end)()
server.call('RPUSH', 'work', commands .. ' ' .. elements)
return reply`

func meteredClient(s *redistest.Server) *redis.Client {
	client := s.Client()
	changeScripts(client, func(source string) string {
		return strings.Replace(metered, "SCRIPT", source, 1)
	})
	return client
}

// measure returns the work of each script that f runs through a metered client.
func measure(t *testing.T, s *redistest.Server, f func()) (all []work) {
	s.Do("DEL", "work")
	f()
	for _, text := range s.Do("LRANGE", "work", 0, -1).([]any) {
		var w work
		if _, err := fmt.Sscan(text.(string), &w.commands, &w.elements); err != nil {
			t.Fatal(err)
		}
		all = append(all, w)
	}
	if len(all) == 0 {
		t.Fatal("no script ran")
	}
	return all
}

// The most work that the scripts do today. Run BenchmarkCrowds before raising a limit.
var (
	mostForOneLock = work{417, 1416}
	mostForInspect = work{36, 14074}
	mostForABatch  = work{193, 834}

	mostForRenewals = work{321, 770} // of a batch whose leases have aged: two PEXPIREs more each
)

func within(t *testing.T, what string, all []work, limit work) {
	t.Helper()
	for _, w := range all {
		if w.commands > limit.commands || w.elements > limit.elements {
			t.Errorf("%s: got %+v, want at most %+v", what, w, limit)
		}
	}
}

// Promise: bounded work. Each call of a script does the same work among 100 000 waiters or
// readers, dead or alive, as among 1 000.
func TestPromiseBoundedWork(t *testing.T) {
	redistest.SkipIfShort(t)
	for _, k := range crowds {
		t.Run(k.name, func(t *testing.T) {
			t.Parallel()
			redistest.OnRedis(t, func(t *testing.T, s *redistest.Server) {
				client := meteredClient(s)
				few := k.build(t, s, client, 1_000).measureAsks(t)
				c := k.build(t, s, client, 100_000)
				for i, many := range c.measureAsks(t) {
					if !slices.Equal(many, few[i]) {
						t.Errorf("%s: %+v among 100 000, and %+v among 1 000", asks[i].name, many, few[i])
					}
					within(t, asks[i].name, many, mostForOneLock)
				}
				c.reset()
				within(t, inspect.name, measure(t, s, func() { c.make(inspect) }), mostForInspect)
			})
		})
	}
}

// inspect reads up to 2 000 waiters, so its work among 1 000 is less.
var inspect = ask{"inspect", func(c *crowded) error {
	_, err := c.lock.Inspect(c.Context())
	return err
}}

func (c *crowded) measureAsks(t *testing.T) (all [][]work) {
	for _, a := range asks {
		c.reset()
		all = append(all, measure(t, c.s, func() { c.make(a) }))
	}
	return all
}

// Promise: bounded work. However many requests go together, one script serves only some.
func TestPromiseBoundedWorkForManyLocks(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		b := batcherOf(t, meteredClient(s))
		batches := func(call lockCall) []work { return measure(t, s, func() { b.each(200, call) }) }
		within(t, "acquisitions", batches(takes), mostForABatch)
		time.Sleep(time.Second) // a renewal does less for a lease that has not aged
		within(t, "renewals", batches(renews), mostForRenewals)
		within(t, "releases", batches(frees), mostForABatch)
	})
}

// Promise: no leaks. While 50 waiters a second die behind a long holder, the queue stays short
// and keeps its live waiter.
func TestPromiseTheDeadAreFew(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		l, live, longest := newLock(t, s.Client()), id(1, 1), int64(0)
		ask := func(id string) protocol.Grant {
			g, err := l.Acquire(t.Context(), protocol.Request{ID: id, TTL: time.Second / 2, Round: 1})
			if err != nil || g.Granted {
				t.Fatalf("%+v, %v, want a refusal", g, err)
			}
			return g
		}
		acquire(t, l, id(0, 0))
		place := ask(live).Position
		for n := range 150 {
			if n%8 == 0 && ask(live).Position != place {
				t.Fatal("the live waiter has lost its place")
			}
			ask(id(2, n))
			time.Sleep(time.Second / 50)
			longest = max(longest, s.Do("ZCARD", queue).(int64),
				s.Do("HLEN", waiters).(int64), s.Do("ZCARD", deadlines).(int64))
		}
		if want := int64(1 + 26); longest != want { // those that asked within 500 ms, inclusive
			t.Errorf("up to %d waiters queued, want %d", longest, want)
		}
	})
}
