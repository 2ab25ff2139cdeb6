package main

import (
	"crypto/tls"
	"slices"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// This file models a managed Redis: TLS, an idle timeout, and maintenance that closes connections.
// Under TLS, go-redis learns that an idle connection was closed only by using it. A steady load
// soon uses up such connections, so they matter most in a quiet spell after a burst.

const (
	tlsTTL = 10 * time.Second

	// idleTimeout is short enough to close a holder's connection between two renewals.
	idleTimeout = time.Second

	stallTime = 400 * time.Millisecond
)

// usesTLS reports whether a backend kind has TLS. No call may fail there, and no lease may be lost.
func usesTLS(kind string) bool { return kind == tlsSingle || kind == tlsCluster }

// startTLS starts servers with TLS and an idle timeout.
func (b *backend) startTLS(t *testbed) {
	b.ca = redistest.NewCA(t)
	b.cert = b.ca.Issue("127.0.0.1")
	if b.kind == tlsCluster {
		nodes := redistest.StartTLSCluster(t, b.ca, b.cert)
		b.tlsServers = nodes[:]
	} else {
		b.tlsServers = append(b.tlsServers, redistest.StartTLS(t, b.ca, b.cert))
	}
	for _, s := range b.tlsServers {
		s.Do("CONFIG", "SET", "timeout", int(idleTimeout.Seconds()))
		b.servers = append(b.servers, s.Server)
	}
}

// tlsConfig returns a worker's TLS configuration. One worker makes full handshakes of TLS 1.3, and
// the others resume sessions of TLS 1.2. On a busy machine, the full handshakes of all would
// occupy the server for long enough to turn a short stall into an outage.
func (j *job) tlsConfig() (*tls.Config, error) {
	config, err := redistest.ClientTLS(j.CA, j.Cert)
	if err == nil && j.Slot != 1 {
		config.MaxVersion = tls.VersionTLS12
		config.ClientSessionCache = tls.NewLRUClientSessionCache(0)
	}
	return config, err
}

// tlsConnections names the workers' open connections, except for subscriptions.
func (b *backend) tlsConnections() (names []string) {
	for _, s := range b.tlsServers {
		for _, id := range s.Connections() {
			names = append(names, s.TLSAddr+"/"+id)
		}
	}
	return names
}

// stall pauses the servers briefly during a burst, which fills the workers' pools.
func (r *scenarioRun) stall() {
	r.during(checker.DelaysMessages, nil, checker.AllKeys, func() {
		r.sendToAll("CLIENT", "PAUSE", stallTime.Milliseconds(), "ALL")
		r.runStep(stepBurst)
	})
}

// quietIdle varies the idle time, because go-redis looks for push messages on a connection that was
// idle for 5 s. A closed one then fails with another error, and is retried by other rules.
func (r *scenarioRun) quietIdle() {
	r.quietSpell(func() { r.wait(r.randomTime(idleTimeout, 9*time.Second)) })
}

func (r *scenarioRun) quietKill() { r.quietSpell(r.killNormal) }

// quietSpell replaces the load with one long job for each key, and then with one try in each
// worker. The pools are full of closed connections when the jobs renew, and again at the tries.
func (r *scenarioRun) quietSpell(closeIdle func()) {
	r.runStep(stepPause)
	r.workers.begin(stepJob)
	duringJobs := r.fillAndClose(closeIdle)
	r.workers.await(r.ctx)
	r.closedIdle = min(duringJobs, r.fillAndClose(closeIdle))
	r.runStep(stepTry)
	r.runStep(stepResume)
}

// fillAndClose fills the pools, calls closeIdle, and returns how many connections were closed.
func (r *scenarioRun) fillAndClose(closeIdle func()) int {
	r.stall()
	open := r.backend.tlsConnections()
	filled := len(open)
	closeIdle()
	poll(5*idleTimeout, func() bool {
		current := r.backend.tlsConnections()
		open = slices.DeleteFunc(open, func(c string) bool { return !slices.Contains(current, c) })
		return len(open) == 0
	})
	return filled - len(open)
}

// runStep makes every worker run a step, and waits for them.
func (r *scenarioRun) runStep(s step) {
	r.workers.begin(s)
	r.workers.await(r.ctx)
}
