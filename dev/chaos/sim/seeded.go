package sim

import (
	cryptorand "crypto/rand"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"sync"
	"testing/synctest"

	"github.com/google/uuid"

	"github.com/warlock-go/warlock/dev/chaos/sim/seededrt"
)

// seedRuntime derives the runtime's choices from the plan's seed. The garbage collector preempts
// goroutines, so until resumeGC is called, only collectGarbage runs it.
func seedRuntime(p *Plan) (resumeGC func()) {
	percent := debug.SetGCPercent(-1)
	synctest.Wait()
	runtime.GC()
	runtime.GC() // the second one removes the timers of earlier runs from go-redis's sync.Pool
	seededrt.Seed(p.Seed)
	return func() { debug.SetGCPercent(percent) }
}

// scriptsPerGC bounds the heap: most garbage comes from miniredis's Lua interpreter.
const scriptsPerGC = 200

// collectGarbage counts the scripts that have just run, and collects their garbage at the same
// points of every replay. All other goroutines must be blocked.
func (w *world) collectGarbage(scripts int) {
	if w.garbage.Add(int64(scripts)) >= scriptsPerGC {
		w.garbage.Store(0)
		runtime.GC()
	}
}

// seedIDs derives the random parts of IDs from the plan's seed, until undo is called.
func seedIDs(p *Plan) (undo func()) {
	system := cryptorand.Reader
	cryptorand.Reader = &seeded{source: rand.NewPCG(p.Seed, 3)}
	uuid.SetRand(&seeded{source: rand.NewPCG(p.Seed, 1)})
	return func() {
		cryptorand.Reader = system
		uuid.SetRand(nil)
	}
}

// seeded adapts a random source to io.Reader. It is safe for concurrent use.
type seeded struct {
	mu     sync.Mutex
	source rand.Source
}

func (s *seeded) Read(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range p {
		p[i] = byte(s.source.Uint64())
	}
	return len(p), nil
}
