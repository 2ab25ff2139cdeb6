package protocol_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/protocol"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// shortWays has the conditions under which acquire.lua and release.lua end early.
var shortWays = []string{
	"if free and not SHARE then", "if waits then",
	"if holder == ID and not LAST_USED and ", "if holder == ID and not LAST_USED then",
}

// A twin is a lock whose requests take the short ways, and one whose requests do not. Both
// are on one server, and meet the same.
type twin struct {
	*redistest.Server
	*testing.T
	*rand.Rand
	locks [2]*protocol.Lock
	clock time.Time
}

func newTwin(t *testing.T, s *redistest.Server, seed uint64, long redis.UniversalClient) *twin {
	w := &twin{Server: s, T: t, Rand: rand.New(rand.NewPCG(seed, 0)), clock: time.Unix(1e9, 0)}
	s.Do("FLUSHALL")
	s.Mini.SetTime(w.clock)
	for i, client := range []redis.UniversalClient{s.Admin, long} {
		var err error
		if w.locks[i], err = protocol.New(client, fmt.Sprint("invoice:", i)); err != nil {
			t.Fatal(err)
		}
	}
	return w
}

// step has something random happen to both locks. It returns what, and what each says.
func (w *twin) step() (what string, said [2]string) {
	owner := id(w.IntN(3), w.IntN(3)) + []string{"", "", "", "m", "r"}[w.IntN(5)]
	both := func(do func(l *protocol.Lock) any) {
		for i, l := range w.locks {
			said[i] = strings.ReplaceAll(fmt.Sprint(do(l)), l.Key(), "KEY")
		}
	}
	switch n := w.IntN(20); {
	case n < 10:
		r := protocol.Request{
			ID: owner, TTL: time.Duration(1+w.IntN(3)) * time.Second, Round: int64(w.IntN(4)),
			Reserve: int64(w.IntN(3) / 2 * 4096), AskSubscribed: w.IntN(2) == 0,
			Mode: protocol.Mode(max(0, w.IntN(6)-3)), Limit: 1 + w.IntN(3),
		}
		both(func(l *protocol.Lock) any {
			g, err := l.Acquire(w.Context(), r)
			return fmt.Sprintf("%+v, %v", g, err)
		})
		return fmt.Sprintf("acquire %+v", r), said
	case n < 17:
		if n < 15 { // the holder
			owner = w.Get(w.locks[0].Key())
		}
		both(func(l *protocol.Lock) any { return l.NewRelease(owner, 0).Try(w.Context()) })
		return "release " + owner, said
	case n == 17:
		both(func(l *protocol.Lock) any { return w.Do("SET", l.Key(), "another program's", "PX", 500) })
		return "another program locks", said
	case n == 18:
		fence := fmt.Sprint(w.clock.Add(time.Minute).UnixMicro())
		fence = []string{fence, "0x7fffffffffffff", "9e99999999999999", ""}[w.IntN(4)]
		both(func(l *protocol.Lock) any { return w.Do("SET", "warlock:{"+l.Key()+"}:fence", fence) })
		return "the fence is " + fence, said
	}
	step := time.Duration(w.IntN(3000)-500) * time.Millisecond
	w.clock = w.clock.Add(step)
	w.Mini.SetTime(w.clock)
	w.Mini.FastForward(max(0, step))
	return "the clock goes on by " + step.String(), said
}

// data returns what the server has of each lock.
func (w *twin) data() (all [2]string) {
	for i, l := range w.locks {
		found := make(map[string]string)
		for _, key := range w.Keys() {
			if !strings.Contains(key, l.Key()) {
				continue
			}
			var value any
			switch w.Do("TYPE", key) {
			case "hash":
				value = w.Do("HGETALL", key)
			case "zset":
				value = w.Do("ZRANGE", key, 0, -1, "WITHSCORES")
			default:
				value = w.Do("GET", key)
			}
			found[strings.ReplaceAll(key, l.Key(), "KEY")] = fmt.Sprint(value, w.Do("PTTL", key))
		}
		for _, key := range slices.Sorted(maps.Keys(found)) {
			all[i] += key + " " + found[key] + "\n"
		}
	}
	return all
}

// The short ways through the scripts lead where the long ways do: to the same answer, the
// same data and the same messages.
func TestShortWaysAreAsLongWays(t *testing.T) {
	t.Parallel()
	s := redistest.StartMini(t)
	long, left := s.Client(), len(shortWays)
	changeScripts(long, func(source string) string {
		for _, way := range shortWays {
			if strings.Contains(source, way) {
				left--
			}
			source = strings.ReplaceAll(source, way, "if false "+way[strings.LastIndex(way[:len(way)-1], " ")+1:])
		}
		return source
	})
	ears := s.Client().Subscribe(t.Context(), protocol.Channel(mailboxOf(0)), protocol.Channel(mailboxOf(1)))
	for range 2 {
		if _, err := ears.Receive(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for seed := range uint64(20) {
		w, story := newTwin(t, s, seed, long), ""
		for range 40 {
			what, said := w.step()
			story += what + "\n"
			if data := w.data(); said[0] != said[1] || data[0] != data[1] {
				t.Fatalf("seed %d:\n%s\nthe short way says %s\n%s\nthe long way says %s\n%s",
					seed, story, said[0], data[0], said[1], data[1])
			}
		}
		if told := heard(t, s, ears); !slices.Equal(told[0], told[1]) {
			t.Fatalf("seed %d:\n%s\nthe short way tells %q\nthe long way tells %q", seed, story, told[0], told[1])
		}
	}
	if left != 0 {
		t.Errorf("%d of the short ways are not in the scripts", left)
	}
}

func mailboxOf(n int) string {
	name, _, _ := strings.Cut(id(n, 0), ":")
	return name
}

// heard returns the messages about each lock of a twin since the last call.
func heard(t *testing.T, s *redistest.Server, ears *redis.PubSub) (told [2][]string) {
	t.Helper()
	s.Do("PUBLISH", protocol.Channel(mailboxOf(0)), "end")
	for {
		m, err := ears.ReceiveMessage(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		if m.Payload == "end" {
			return told
		}
		about, ok := strings.CutSuffix(m.Payload, "invoice:0")
		if ok {
			told[0] = append(told[0], about)
		} else {
			told[1] = append(told[1], strings.TrimSuffix(about, "invoice:1"))
		}
	}
}
