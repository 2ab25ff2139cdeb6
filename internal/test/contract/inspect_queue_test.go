package contract_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/locktest"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A longQueue begins with dead waiters, and ends with live ones.
type longQueue struct {
	dead, live int
	ttl        time.Duration // of the dead, which asked a second ago
	record     string        // of the dead, behind the ttl; empty: they have none

	named, more int // as Inspect is to say
}

// fill writes the queue, and returns the IDs of its live waiters.
func (q longQueue) fill(t *testing.T, s *redistest.Server) (live []string) {
	const keys = "warlock:{" + locktest.Key + "}:"
	const heard = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a"
	sub := s.Client().Subscribe(t.Context(), "warlock:mailbox:"+heard)
	t.Cleanup(func() { _ = sub.Close() })
	if _, err := sub.Receive(t.Context()); err != nil {
		t.Fatal(err)
	}
	asked := time.Now().Add(-time.Second)
	places, deadlines := []any{"ZADD", keys + "queue"}, []any{"ZADD", keys + "deadlines"}
	records := []any{"HSET", keys + "waiters"}
	for i := range q.dead + q.live {
		id, ttl, record := fmt.Sprint(heard, ":", i), q.ttl, q.record
		if i >= q.dead {
			live, ttl, record = append(live, id), locktest.LongTTL, "1 0 1 w"
		} else if ttl == locktest.LongTTL {
			id = "0" + id[1:] // its mailbox has no subscriber
		}
		places = append(places, asked.UnixMicro()+int64(i), id)
		deadlines = append(deadlines, asked.Add(ttl).UnixMilli(), id)
		if record != "" {
			records = append(records, id, fmt.Sprint(asked.UnixMicro(), ttl.Milliseconds(), " "+record))
		}
	}
	s.Do(places...)
	s.Do(deadlines...)
	s.Do(records...)
	return live
}

// Inspect names the live waiters of a long queue in their order, and counts the rest.
func TestInspectOfALongQueue(t *testing.T) {
	for name, q := range map[string]longQueue{
		"all live":           {0, 201, 0, "", 201, 0},
		"too many":           {0, 1500, 0, "", 1000, 500},
		"past their ttl":     {250, 1250, time.Millisecond, "1 0 1 w", 1000, 250},
		"without a listener": {250, 1250, locktest.LongTTL, "1 0 1 w", 1000, 250},
		"without a record":   {250, 5, time.Minute, "", 5, 0},
		"with a bad record":  {250, 5, time.Minute, "nonsense", 5, 0},
		"too many dead":      {1990, 110, time.Millisecond, "1 0 1 w", 10, 100},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				live := q.fill(t, s)
				got := locktest.Inspect(t, s.Client(), locktest.Key)
				same := func(w warlock.Waiter, id string) bool { return w.ID == id }
				if !slices.EqualFunc(got.Waiting, live[:q.named], same) || got.MoreWaiting != q.more {
					t.Errorf("%d waiters and %d more, want the first %d in order and %d more",
						len(got.Waiting), got.MoreWaiting, q.named, q.more)
				}
			})
		})
	}
}
