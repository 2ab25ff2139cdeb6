package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A stream is the load of a Disturbance: calls on new keys, which start whether or not earlier ones
// have returned. They have no rivals, so they are left out of the history.
type stream struct {
	*world
	*Disturbance

	mu       sync.Mutex           // guards the fields below
	checked  int                  // calls that began after recoveryTime
	failures []error              // of those calls
	latest   time.Duration        // how long after the Disturbance the last failed call began
	due      map[string]time.Time // when each key that is no longer in use must be free
	locked   []string             // describes the keys that were not
}

// The ways to lock: on a quorum, and on one server.
var (
	quorumCalls = []string{"Keyed.Do", "Keyed.TryDo", "Keyed.DoAll", "Mutex.Do", "Mutex.TryDo"}
	streamCalls = slices.Concat(quorumCalls, []string{"Keyed.RDo", "Semaphore.Do", "Do", "TryDo"})
)

// checkedTime is how long the stream goes on after recoveryTime.
const checkedTime = 3 * time.Second

// run starts p's share of the calls.
func (s *stream) run(p *process) {
	r := s.newRand(uint64(p.number), 41)
	for n := 0; time.Since(s.began) < s.end()+s.recoveryTime()+checkedTime; n++ {
		mean := s.Interval * time.Duration(s.plan.Processes)
		if s.disturbedBy(Spike, time.Now()) {
			mean /= 3
		}
		time.Sleep(time.Duration(r.Int64N(int64(2 * mean))))
		call := pick(r, s.Calls...)
		p.load.Go(func() { s.runCall(p, call, fmt.Sprintf("%d-%d", p.number, n)) })
	}
}

// runCall locks and unlocks id, and records the result.
func (s *stream) runCall(p *process, call, id string) {
	ctx, cancel := context.WithTimeout(p.ctx, s.Timeout)
	defer cancel()
	called := time.Since(s.began)
	served := false
	s.logf(p, prefix+id, "calls %s", call)
	err := p.call(ctx, call, id, func(context.Context) error {
		served = true
		s.mu.Lock()
		defer s.mu.Unlock()
		s.expectFreeLocked(prefix + id)
		return nil
	})
	s.logf(p, prefix+id, "%s returns, served %t: %v", call, served, err)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !served {
		s.expectFreeLocked(prefix + id)
	}
	if called >= s.end()+s.recoveryTime() {
		s.checked++
		if !served {
			s.failures = append(s.failures, cmp.Or(err, warlock.ErrNotAcquired))
			s.latest = max(s.latest, called-s.end())
		}
	}
}

// call runs fn under the lock for id, with one of streamCalls.
func (p *process) call(
	ctx context.Context, call, id string, fn func(context.Context) error,
) (err error) {
	key := prefix + id
	switch call {
	case "Keyed.Do":
		err = p.keyed[0].Do(ctx, id, fn)
	case "Keyed.TryDo":
		_, err = p.keyed[0].TryDo(ctx, id, fn)
	case "Keyed.DoAll":
		err = p.keyed[0].DoAll(ctx, []string{id}, fn)
	case "Keyed.RDo":
		err = p.keyed[0].RDo(ctx, id, fn)
	case "Mutex.Do":
		err = p.newMutex(key).Do(ctx, fn)
	case "Mutex.TryDo":
		_, err = p.newMutex(key).TryDo(ctx, fn)
	case "Semaphore.Do":
		err = warlock.NewSemaphore(p.clients[0], key, 2, p.plan.TTL, p.options()...).Do(ctx, fn)
	case "Do":
		err = warlock.Do(ctx, p.clients[0], key, p.plan.TTL, fn, p.options()...)
	case "TryDo":
		_, err = warlock.TryDo(ctx, p.clients[0], key, p.plan.TTL, fn, p.options()...)
	}
	return err
}

func (p *process) newMutex(key string) *warlock.Mutex {
	if p.plan.Quorum {
		return warlock.NewQuorumMutex(p.quorumClients(), key, p.plan.TTL, p.options()...)
	}
	return warlock.NewMutex(p.clients[0], key, p.plan.TTL, p.options()...)
}

// onArrival gives more time to the keys that a late acquisition among scripts may lock again.
func (s *stream) onArrival(scripts []script) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, script := range scripts {
		for _, key := range script.keys {
			if _, unused := s.due[key]; unused && script.kind.Does == checker.Acquire {
				s.expectFreeLocked(key)
			}
		}
	}
}

// expectFreeLocked checks key after recoveryTime, counted from now or from the end of packet loss.
func (s *stream) expectFreeLocked(key string) {
	if s.Cause != PacketLoss {
		return
	}
	s.due[key] = later(s.began.Add(s.end()), time.Now()).Add(s.recoveryTime())
	s.scheduler.at(s.due[key], func() { s.checkFree(key) })
}

// checkFree reports key if it is due, and a majority still has it.
func (s *stream) checkFree(key string) {
	var left []time.Duration
	for _, server := range s.servers {
		if id, ttl := server.holder(key); id != "" {
			left = append(left, ttl.Round(time.Millisecond))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(left) > s.plan.minority() && !time.Now().Before(s.due[key]) {
		what := fmt.Sprintf("%s is unused, but locked %v after the packet loss, for another %v",
			key, (time.Since(s.began) - s.end()).Round(time.Millisecond), slices.Min(left))
		s.locked = append(s.locked, what)
		s.logf(nil, key, "%s", what)
		s.due[key] = time.Now().Add(untilEnd) // report it once
	}
}
