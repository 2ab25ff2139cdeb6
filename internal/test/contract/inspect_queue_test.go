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

// A longQueue is a wait queue with dead waiters in front of live ones.
type longQueue struct {
	dead, live int
	ttl        time.Duration // TTL of the dead waiters, which last polled a second ago
	record     string        // rest of their record after the TTL, or "" for no record

	listed, more int // expected len(Waiting) and MoreWaiting
}

// fill writes the queue, and returns the IDs of its live waiters.
func (q longQueue) fill(t *testing.T, s *redistest.Server) (live []string) {
	const keys = "warlock:{" + locktest.Key + "}:"
	const subscriberID = "8f14e45f-ceea-4671-a4b3-0d5f6d0c1b2a"
	sub := s.Client().Subscribe(t.Context(), "warlock:mailbox:"+subscriberID)
	t.Cleanup(func() { _ = sub.Close() })
	if _, err := sub.Receive(t.Context()); err != nil {
		t.Fatal(err)
	}
	polled := time.Now().Add(-time.Second)
	positions, deadlines := []any{"ZADD", keys + "queue"}, []any{"ZADD", keys + "deadlines"}
	records := []any{"HSET", keys + "waiters"}
	for i := range q.dead + q.live {
		id, ttl, record := fmt.Sprint(subscriberID, ":", i), q.ttl, q.record
		if i >= q.dead {
			live, ttl, record = append(live, id), locktest.LongTTL, "1 0 1 w"
		} else if ttl == locktest.LongTTL {
			id = "0" + id[1:] // nobody subscribes to this ID's channel
		}
		positions = append(positions, polled.UnixMicro()+int64(i), id)
		deadlines = append(deadlines, polled.Add(ttl).UnixMilli(), id)
		if record != "" {
			records = append(records, id, fmt.Sprint(polled.UnixMicro(), ttl.Milliseconds(), " "+record))
		}
	}
	s.Do(positions...)
	s.Do(deadlines...)
	s.Do(records...)
	return live
}

// Inspect lists the first live waiters of a long queue in order, and counts the rest.
func TestInspectLongQueue(t *testing.T) {
	for name, q := range map[string]longQueue{
		"all live":             {0, 201, 0, "", 201, 0},
		"too many":             {0, 1500, 0, "", 1000, 500},
		"past their TTL":       {250, 1250, time.Millisecond, "1 0 1 w", 1000, 250},
		"without a subscriber": {250, 1250, locktest.LongTTL, "1 0 1 w", 1000, 250},
		"without a record":     {250, 5, time.Minute, "", 5, 0},
		"with a bad record":    {250, 5, time.Minute, "nonsense", 5, 0},
		"too many dead":        {1990, 110, time.Millisecond, "1 0 1 w", 10, 100},
	} {
		t.Run(name, func(t *testing.T) {
			redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
				live := q.fill(t, s)
				got := locktest.Inspect(t, s.Client(), locktest.Key)
				same := func(w warlock.Waiter, id string) bool { return w.ID == id }
				if !slices.EqualFunc(got.Waiting, live[:q.listed], same) || got.MoreWaiting != q.more {
					t.Errorf("%d waiters and %d more, want the first %d in order and %d more",
						len(got.Waiting), got.MoreWaiting, q.listed, q.more)
				}
			})
		})
	}
}
