package sim

import (
	"math/rand/v2"
	"strconv"
	"time"

	mini "github.com/alicebob/miniredis/v2/server"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// In some runs with replicas, all processes use WithReplicas. A failover then
// loses no lock, and exempts only delays.

// drawDurable decides whether locks use WithReplicas. If so, it caps the lag below
// the WAIT timeout and disables MinHold, whose extension after unlock is not durable.
func (p *Plan) drawDurable() {
	r := rand.New(rand.NewPCG(p.Seed, 5))
	p.Durable = r.IntN(2) == 0 && p.Replicas
	if p.Durable {
		p.Lag, p.MinHold = min(p.Lag, 16*time.Millisecond), 0
	}
}

// addFailover gives a durable run at least one failover, unless the run has a
// clock jump, which would leave nothing to check the failover against.
func (p *Plan) addFailover() {
	if !p.Durable || p.has(Jump) {
		return
	}
	r := rand.New(rand.NewPCG(p.Seed, 6))
	p.Faults = append(p.Faults, Fault{
		Kind: Promote, Site: r.IntN(p.Sites), At: time.Duration(r.Int64N(int64(p.span()))),
		For: time.Duration(r.Int64N(int64(kinds[Promote].longest))),
	})
}

// effectsOf returns the effects of a fault.
func (p *Plan) effectsOf(f Fault) checker.Effects {
	if p.Quorum {
		return p.quorumEffects(f)
	}
	if f.Kind == Promote && p.Durable {
		return checker.DelaysMessages
	}
	return kinds[f.Kind].effects
}

// A replicaWait is a WAIT command in progress.
type replicaWait struct {
	timeout time.Duration
	acks    chan int // receives the number of replicas that acknowledged
}

// replyToWait answers a WAIT. A replica refuses it, except in plans without pools, so that
// the fixed seeds keep their course.
func (s *server) replyToWait(c *mini.Peer, args []string) {
	if s.mode.Load() == readOnly && s.plan.Pool > 0 {
		c.WriteError("ERR WAIT cannot be used with replica instances.")
		return
	}
	c.WriteInt(s.await(args))
}

// await executes a WAIT in the current frame. It returns the number of replicas
// that have the link's earlier writes.
func (s *server) await(args []string) int {
	ms, _ := strconv.Atoi(args[len(args)-1])
	w := replicaWait{time.Duration(ms) * time.Millisecond, make(chan int, 2)}
	s.mu.Lock()
	s.waits = append(s.waits, w)
	s.mu.Unlock()
	return <-w.acks
}

// scheduleWaitReplies schedules a reply to each WAIT in the frame just executed: at
// arrives, when the change reaches the replicas, or else when the WAIT times out.
func (s *server) scheduleWaitReplies(replicas []*server, arrives time.Time) {
	s.mu.Lock()
	waits := s.waits
	s.waits = nil
	s.mu.Unlock()
	for _, w := range waits {
		end := time.Now().Add(w.timeout)
		for _, r := range replicas {
			if arrives.After(end) {
				break
			}
			s.scheduler.at(arrives, func() { // runs after the change, which was scheduled first
				if s.replicates(r) {
					w.reply(len(replicas))
				}
			})
		}
		s.scheduler.at(end, func() { w.reply(0) })
	}
}

// reply completes w. Only the first reply is used.
func (w replicaWait) reply(n int) {
	select {
	case w.acks <- n:
	default:
	}
}

// awaitedLag returns the longest replica lag that locks have to wait for.
func (p *Plan) awaitedLag() time.Duration {
	if !p.Durable {
		return 0
	}
	return p.Lag
}
