package warlockotel

import (
	"maps"
	"sync"
	"sync/atomic"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/warlock-go/warlock"
)

const (
	nameKey    = attribute.Key("warlock.lock.name")
	modeKey    = attribute.Key("warlock.lock.mode")
	outcomeKey = attribute.Key("warlock.lock.outcome") // on waits
	pathKey    = attribute.Key("warlock.lock.path")    // on successful waits
	endKey     = attribute.Key("warlock.lock.end")     // on holds
	errorKey   = attribute.Key("error.type")           // on lost leases and spans

	lockKey  = attribute.Key("warlock.lock.key")   // on spans, with WithKeys
	fenceKey = attribute.Key("warlock.lock.fence") // on spans
	ownerKey = attribute.Key("warlock.lock.owner") // on spans
)

// An attrSet is a set of attributes, prebuilt as instrument options so that
// measurements do not allocate.
type attrSet struct {
	add    []metric.AddOption
	record []metric.RecordOption
}

func newAttrSet(attributes ...attribute.KeyValue) attrSet {
	set := metric.WithAttributeSet(attribute.NewSet(attributes...))
	return attrSet{[]metric.AddOption{set}, []metric.RecordOption{set}}
}

// A series holds the attribute sets for one lock name and mode.
type series struct {
	plain       attrSet                           // name and mode
	acquired    [warlock.PathRetained + 1]attrSet // by path; index 0 is for unknown paths
	notAcquired map[outcome]attrSet               // by outcome
	ended       map[holdEnd]attrSet               // by end
	lost        map[lossCause]attrSet             // by error.type
}

func newSeries(k seriesKey) *series {
	base := k.attributes()
	with := func(more ...attribute.KeyValue) attrSet {
		return newAttrSet(append(base[:len(base):len(base)], more...)...)
	}
	s := &series{
		plain:       with(),
		notAcquired: make(map[outcome]attrSet),
		ended:       make(map[holdEnd]attrSet),
		lost:        make(map[lossCause]attrSet),
	}
	got := outcomeKey.String(string(acquired))
	s.acquired[0] = with(got)
	for p := warlock.PathFree; p <= warlock.PathRetained; p++ {
		s.acquired[p] = with(got, pathKey.String(p.String()))
	}
	for _, o := range []outcome{notAcquired, failed} {
		s.notAcquired[o] = with(outcomeKey.String(string(o)))
	}
	for _, e := range []holdEnd{released, lost} {
		s.ended[e] = with(endKey.String(string(e)))
	}
	for _, c := range []lossCause{expired, taken, unreachable} {
		s.lost[c] = with(errorKey.String(string(c)))
	}
	return s
}

// acquiredBy returns the attributes for an acquisition by path p.
func (s *series) acquiredBy(p warlock.Path) attrSet {
	if p < 0 || int(p) >= len(s.acquired) {
		p = 0
	}
	return s.acquired[p]
}

type seriesKey struct {
	name string
	mode warlock.Mode
}

// attributes returns the mode, preceded by the name unless it is empty.
func (k seriesKey) attributes() []attribute.KeyValue {
	all := make([]attribute.KeyValue, 0, 2)
	if k.name != "" {
		all = append(all, nameKey.String(k.name))
	}
	return append(all, modeKey.String(k.mode.String()))
}

// maxSeries bounds the cache. Names identify groups of locks, so few are expected.
const maxSeries = 512

// A cache holds the first maxSeries series. Any others are rebuilt for each
// event, which is slower but bounds memory. The zero value is ready to use.
type cache struct {
	known atomic.Pointer[map[seriesKey]*series] // copy-on-write
	mu    sync.Mutex                            // serializes writers
}

// get returns the series for k. If it has to build one, it calls onNew with it.
func (c *cache) get(k seriesKey, onNew func(*series)) *series {
	if known := c.known.Load(); known != nil {
		if s := (*known)[k]; s != nil {
			return s
		}
	}
	s := newSeries(k)
	onNew(s)
	c.add(k, s)
	return s
}

// add stores s unless the cache is full.
func (c *cache) add(k seriesKey, s *series) {
	c.mu.Lock()
	defer c.mu.Unlock()
	next := make(map[seriesKey]*series)
	if known := c.known.Load(); known != nil {
		if len(*known) >= maxSeries {
			return
		}
		maps.Copy(next, *known)
	}
	next[k] = s
	c.known.Store(&next)
}
