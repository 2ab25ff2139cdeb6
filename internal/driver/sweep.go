package driver

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// SettleTime is how long goroutines that are ready get to run.
	SettleTime = 10 * time.Millisecond

	// sweepTime is how long the probes of a sweep get to take their connections.
	sweepTime = 2 * SettleTime

	// go-redis counts expired connections as idle, and would dial for each. So the probes start in
	// waves that double up to maxWave, until a command has had to dial.
	maxWave      = 32
	waveInterval = 250 * time.Microsecond
)

// A sweep sends a probe on each idle connection of a server. go-redis closes those that fail it.
type sweep struct {
	adapter *adapter
	probe   Probe
	timeout time.Duration
	count   func(int)

	starting sync.WaitGroup // the pools whose probes have not all started
	probes   sync.WaitGroup
}

// Sweep sweeps the pools that may have the symptom of p. A probe fails after timeout, or if that is
// 0, when a command of the program would. count gets each change in the number of probes in the
// pool for pipelines.
//
// Sweep returns when a command would no longer get a connection that has yet to be probed.
func (a *adapter) Sweep(p Probe, timeout time.Duration, count func(int)) {
	s := a.startSweep(p, timeout, count)
	var ended <-chan struct{}
	if p.Symptom != Silent { // those probes often fail at once
		ended = s.ended()
	}
	select {
	case <-time.After(sweepTime):
	case <-ended:
	}
}

// startSweep is like Sweep, but returns as soon as the probes have their goroutines.
func (a *adapter) startSweep(p Probe, timeout time.Duration, count func(int)) *sweep {
	s := &sweep{adapter: a, probe: p, count: count}
	s.timeout = cmp.Or(timeout, max(clientOf(p.Server).Options().ReadTimeout, 0), checkTimeout)
	s.starting.Add(1) // until both have been added
	if p.Symptom != ClosedPipeline {
		s.starting.Go(func() { s.start(MainPool) })
	}
	if p.Symptom != ClosedMain {
		s.starting.Go(func() { s.start(PipelinePool) })
	}
	s.starting.Done()
	s.starting.Wait()
	return s
}

// ended returns a channel that is closed once all probes have ended.
func (s *sweep) ended() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		s.probes.Wait()
		close(ended)
	}()
	return ended
}

// start starts the probes for one pool.
func (s *sweep) start(kind PoolKind) {
	server := s.probe.Server
	before := server.Pools().of(kind)
	for wave, left := 1, before.Idle; left > 0; wave = min(2*wave, maxWave) {
		pool := server.Pools().of(kind)
		if pool.dialed != before.dialed {
			return
		}
		left = min(left, pool.Idle)
		if left <= wave+minIdle(clientOf(server).Options(), kind) {
			wave = left // or go-redis's replacements would get some of the probes
		}
		for range wave {
			s.probes.Go(func() { s.send(kind) })
		}
		left -= wave
		if left > 0 {
			time.Sleep(waveInterval)
		}
	}
}

// send sends one probe.
func (s *sweep) send(pool PoolKind) {
	if pool == PipelinePool {
		s.count(1)
		defer s.count(-1)
	}
	ctx := context.Background()
	cmd := ping(ctx)
	if s.probe.Symptom == ReadOnly {
		cmd = s.adapter.scriptOf(ctx, s.probe)
	}
	sendQuietly(ctx, clientOf(s.probe.Server), pool, cmd, func(o *redis.Options) {
		o.ReadTimeout, o.WriteTimeout = s.timeout, s.timeout
		o.Limiter = keepHealthy{starting: &s.starting}
	})
}

// keepHealthy is a redis.Limiter that keeps a connection out of its pool for a moment after a
// reply, so that no second probe gets it. Client.Conn would do that too, but it evicts the
// connection's entries from the program's client-side cache.
type keepHealthy struct{ starting *sync.WaitGroup }

func (keepHealthy) Allow() error { return nil }

func (k keepHealthy) ReportResult(err error) {
	if !failsProbe(err) {
		k.starting.Wait()
		time.Sleep(SettleTime)
	}
}

// pastClosed calls send, which uses the main pool of server, and again if the connection was
// closed. It is the rule of send/sweep.go for commands that are no scripts. server may be nil.
func (a *adapter) pastClosed(ctx context.Context, server Server, send func() error) error {
	err := send()
	if server == nil || !isDisconnect(err) {
		return err
	}
	if err = send(); !isDisconnect(err) {
		return err
	}
	// This is the last attempt, so wait for all probes. A busy machine can delay some of them.
	select {
	case <-a.startSweep(Probe{Server: server, Symptom: ClosedMain}, 0, func(int) {}).ended():
	case <-ctx.Done():
	}
	return send()
}
