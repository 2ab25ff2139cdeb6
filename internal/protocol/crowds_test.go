package protocol_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A crowd is a lock with many waiters or readers.
type crowd struct {
	name       string
	mode       string        // of the waiters, as in their records; "": the entries are readers
	age        time.Duration // how long ago the entries asked. Their ttl is an hour
	subscribed int           // 1: their mailboxes had subscribers, so they count as dead
	survivor   bool          // there is a live reader besides, "holder"
}

var crowds = []crowd{
	{name: "live waiters", mode: "w"},
	{name: "expired waiters", mode: "w", age: 2 * time.Hour},
	{name: "unsubscribed waiters", mode: "w", subscribed: 1},
	{name: "waiting readers", mode: "r"},
	{name: "unsubscribed waiting readers", mode: "r", subscribed: 1},
	{name: "readers", survivor: true},
	{name: "expired readers and a live one", age: 2 * time.Hour, survivor: true},
	{name: "expired readers", age: 2 * time.Hour},
}

// An ask is one call of a script.
type ask struct {
	name string
	call func(c *crowded) error
}

var asks = slices.Concat(
	acquisitions("try", protocol.Request{}),
	acquisitions("write", protocol.Request{Round: 1}),
	acquisitions("read", protocol.Request{Round: 1, Mode: protocol.Read}),
	acquisitions("permit", protocol.Request{Round: 1, Mode: protocol.Permit, Limit: 10}),
	releases("holder", func(*crowded) string { return "holder" }),
	releases("entry", func(c *crowded) string { return entry(c.n / 2) }),
	releases("stranger", func(*crowded) string { return "new" }),
	[]ask{
		{"renew", func(c *crowded) error { return c.lock.Extend(c.Context(), "holder", ttl) }},
		{"busy", func(c *crowded) error { return c.lock.ReportInUse(c.Context(), "holder", ttl) }},
		{"blocks", func(c *crowded) error {
			_, err := c.lock.Blocks(c.Context(), "holder")
			return err
		}},
		{"linger", func(c *crowded) error {
			left := func() time.Duration { return time.Second }
			return c.lock.NewMinHoldRelease("holder", left).Try(c.Context())
		}},
	},
)

// acquisitions returns the asks that make r on a single server and on a voter, for a lock that
// is held and for one that is free.
func acquisitions(name string, r protocol.Request) []ask {
	r.ID, r.TTL, r.CheckSubscribed = "new", ttl, true
	all := []ask{{name, func(c *crowded) error {
		_, err := c.lock.Acquire(c.Context(), r)
		return err
	}}}
	if r.Mode != protocol.Permit { // a quorum has no semaphores
		all = append(all, ask{name + ", voter", func(c *crowded) error {
			b := protocol.Ballot{Request: r, Token: c.now.UnixMicro()}
			b.Position = b.Token
			_, err := c.lock.Vote(c.Context(), b)
			return err
		}})
	}
	for _, held := range all {
		all = append(all, ask{held.name + ", free", func(c *crowded) error {
			c.s.Do("DEL", key)
			return held.call(c)
		}})
	}
	return all
}

func releases(who string, id func(*crowded) string) []ask {
	return []ask{
		{"release by " + who, func(c *crowded) error {
			return c.lock.NewRelease(id(c), 0).Try(c.Context())
		}},
		{"concession by " + who, func(c *crowded) error {
			r := protocol.Request{ID: id(c), TTL: ttl}
			return c.lock.ReturnVote(c.Context(), protocol.VoteReturn{Request: r})
		}},
	}
}

// A crowded is a crowd of n entries on a server.
type crowded struct {
	testing.TB
	crowd
	s    *redistest.Server
	lock *protocol.Lock
	n    int
	now  time.Time
}

// build replaces the data of s by the crowd. Its calls go through client.
func (k crowd) build(tb testing.TB, s *redistest.Server, client *redis.Client, n int) *crowded {
	lock, err := protocol.New(client, key)
	if err != nil {
		tb.Fatal(err)
	}
	c := &crowded{TB: tb, crowd: k, s: s, lock: lock, n: n, now: time.Now()}
	s.Do("FLUSHALL", "ASYNC")
	c.fill(0, n)
	if k.mode == "" {
		s.Do("COPY", readers, "backup")
	}
	return c
}

func entry(i int) string { return id(i%1000, i) }

// fillScript adds the entries from ARGV[1] to ARGV[2], exclusive, in the order of their numbers.
const fillScript = `
local queue, waiters, deadlines, readers = unpack(KEYS)
local from, to, place, deadline, record = unpack(ARGV)
local places, ends, records = {}, {}, {}
for i = tonumber(from), to - 1 do
  local id, n = string.format('%08x-0000-4000-8000-000000000000:%d', i % 1000, i), #ends
  places[n + 1], places[n + 2] = place + i, id
  ends[n + 1], ends[n + 2] = deadline + i, id
  records[n + 1], records[n + 2] = id, record
end
redis.call('ZADD', record == '' and readers or deadlines, unpack(ends))
if record ~= '' then
  redis.call('ZADD', queue, unpack(places))
  redis.call('HSET', waiters, unpack(records))
end`

func (c *crowded) fill(from, to int) {
	asked, record := c.now.Add(-c.age), ""
	if c.mode != "" {
		record = fmt.Sprint(asked.UnixMicro(), " 3600000 1 0 ", c.subscribed, " ", c.mode)
	}
	const batch = 3000 // unpack takes fewer than 8000 values
	for ; from < to; from += batch {
		c.s.Do("EVAL", fillScript, 4, queue, waiters, deadlines, readers, from, min(to, from+batch),
			asked.Add(-time.Second).UnixMicro(), asked.Add(time.Hour).UnixMilli(), record)
	}
}

// reset undoes the previous ask. As a call changes only a few entries at the head and the one
// that it names, that is much cheaper than building the crowd again.
func (c *crowded) reset() {
	const head, life = 200, 7200_000
	value, unused, used := "holder", []any{readers}, []string{queue, waiters, deadlines}
	if c.mode == "" {
		value, unused, used = "warlock:readers", []any{queue, waiters, deadlines}, []string{readers}
		if c.s.Do("ZCARD", readers).(int64) < int64(c.n/2) {
			c.s.Do("COPY", "backup", readers, "REPLACE")
		}
	}
	c.s.Do(append([]any{"UNLINK", fence}, unused...)...)
	c.s.Do("SET", key, value, "PX", life)
	c.fill(0, head)
	c.fill(c.n/2, c.n/2+1)
	for _, k := range used {
		remove, count := "ZREM", "ZCARD"
		if k == waiters {
			remove, count = "HDEL", "HLEN"
		}
		c.s.Do(remove, k, "new", "holder", "busy")
		c.s.Do("PEXPIRE", k, life)
		if n := c.s.Do(count, k); n != int64(c.n) {
			c.Fatalf("%s: %s has %d entries after a reset, want %d", c.name, k, n, c.n)
		}
	}
	if c.survivor {
		c.s.Do("ZADD", readers, c.now.Add(90*time.Minute).UnixMilli(), "holder")
	}
}

// make makes the call of a, whether or not its ID holds the lock.
func (c *crowded) make(a ask) {
	if err := a.call(c); err != nil && !errors.Is(err, protocol.ErrNotHeld) {
		c.Fatalf("%s among %d %s: %v", a.name, c.n, c.name, err)
	}
}
