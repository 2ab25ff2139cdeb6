package driver

import "time"

// Discards follows how many connections to a server go-redis has discarded. The zero value is ready
// to use. It is not safe for concurrent use.
//
// Under TLS, go-redis learns that a connection is closed only from the command that fails on it.
// The error depends on the transport and on hooks. So a connection counts as closed if a command
// has had no reply, and go-redis has discarded a connection meanwhile.
type Discards struct{ main, pipeline discardCount }

type discardCount struct {
	count     uint32
	noticedAt time.Time // when count was found changed
}

// Blame returns which of pools has closed a connection under a command for the pool own, which has
// failed since sent. A wrapper may use either, and so may go-redis.
//
// Only commands that fail look, so the first may take an older discard for its own. That costs a
// request.
func (d *Discards) Blame(pools Pools, own PoolKind, sent time.Time) Symptom {
	inMain := d.main.hasGrown(pools.Main, sent)
	inPipeline := d.pipeline.hasGrown(pools.Pipeline, sent)
	switch {
	case inMain && (own == MainPool || !inPipeline):
		return ClosedMain
	case inPipeline:
		return ClosedPipeline
	}
	return NoSymptom
}

func (d *discardCount) hasGrown(pool Pool, since time.Time) bool {
	if pool.discarded != d.count {
		*d = discardCount{count: pool.discarded, noticedAt: time.Now()}
	}
	return !d.noticedAt.Before(since)
}
