package board

import (
	"context"
	"maps"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A scanner discovers locks by scanning for their fence and queue keys. It
// starts over after each complete pass, and resumes after an error.
type scanner struct {
	pattern  string   // for the keys of the locks
	patterns []string // SCAN patterns; empty if the lock's key was given exactly

	known      map[string]string // lock key to queue key (or ""), from the last complete pass
	completed  bool              // whether any pass has completed
	singlePass bool              // whether the last call to resume made an entire pass

	mu      sync.Mutex           // guards the following; Cluster masters are scanned concurrently
	found   map[string]string    // like known, for the current pass
	cursors map[cursorKey]uint64 // cursors of the current pass; 0 means finished
	scanned int                  // approximate number of keys scanned in the current pass
}

// A cursorKey identifies the scan of one pattern on one server.
type cursorKey struct{ server, pattern string }

// newScanner returns a search for the locks whose keys match a Redis glob.
func newScanner(pattern string) *scanner {
	s := &scanner{found: make(map[string]string), cursors: make(map[cursorKey]uint64)}
	if pattern == "" {
		pattern = "*"
	}
	s.pattern = pattern
	if !strings.ContainsAny(pattern, `*?[\`) {
		s.known, s.completed, s.singlePass = map[string]string{pattern: ""}, true, true
		return s
	}
	// [fq]* matches "fence" and "queue". A lock held through this library has a
	// fence key, and a lock with waiters has a queue key.
	s.patterns = []string{"warlock:{" + pattern + "}:[fq]*e", pattern + ":warlock:[fq]*"}
	if pattern == "*" { // one pattern covers all forms, and is cheaper
		s.patterns = []string{"*warlock*:[fq]*"}
	}
	return s
}

// companion matches a fence or queue key. The lock's key is in braces, or is the
// prefix if it has braces itself. The name may then end in a number; see docs/design.md.
var companion = regexp.MustCompile(`(?s)^(?:` +
	`(?:warlock:\{([^}]+)\}|([^{]*\{[^}]+\}.*):warlock):(?:fence|queue)|` +
	`(.*\}.*):warlock:(?:fence|queue):\d{6})$`)

// record records the lock that the fence or queue key name belongs to. The SCAN
// patterns also find a few locks that do not match.
func (s *scanner) record(name string) {
	m := companion.FindStringSubmatch(name)
	if m == nil {
		return
	}
	key, queue := m[1]+m[2], name[:len(name)-len("queue")]+"queue"
	if m[3] != "" { // the number of its queue is another
		key, queue = m[3], ""
	}
	if Match(s.pattern, key) {
		s.found[strings.Clone(key)] = queue
	}
}

// keys maps each lock found to its queue key. Many of the locks may be free.
func (s *scanner) keys() map[string]string {
	all := make(map[string]string, len(s.known)+len(s.found))
	for _, some := range []map[string]string{s.known, s.found} {
		maps.Copy(all, some)
	}
	return all
}

// resume continues the scan until the pass is complete or the time until is reached.
// It always fetches at least one page.
func (s *scanner) resume(ctx context.Context, client redis.UniversalClient, until time.Time) error {
	if len(s.patterns) == 0 {
		return nil
	}
	var err error
	complete, fromStart := true, len(s.cursors) == 0
	if cluster, ok := client.(*redis.ClusterClient); ok {
		err = cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
			ended, err := s.scanServer(ctx, master, master.Options().Addr, until)
			s.mu.Lock()
			defer s.mu.Unlock()
			complete = complete && ended
			return err
		})
	} else {
		complete, err = s.scanServer(ctx, client, "", until)
	}
	s.singlePass = err == nil && complete && fromStart
	if err == nil && complete {
		s.known, s.completed, s.scanned = s.found, true, 0
		s.found, s.cursors = make(map[string]string), make(map[cursorKey]uint64)
	}
	return err
}

// scanCount is the COUNT of each SCAN, which takes the server about 1 ms.
const scanCount = 1000

// scanServer scans one server and reports whether it reached the end.
func (s *scanner) scanServer(
	ctx context.Context, server redis.UniversalClient, name string, until time.Time,
) (ended bool, err error) {
	for n := 0; ; n++ {
		pipe := server.Pipeline()
		pages := s.queueScans(ctx, pipe, name)
		if len(pages) == 0 {
			return true, nil
		}
		if n > 0 && !time.Now().Before(until) {
			return false, nil
		}
		if _, err := pipe.Exec(ctx); err != nil {
			return false, err
		}
		s.recordPages(pages)
	}
}

// queueScans queues a SCAN for the next page of each unfinished pattern.
func (s *scanner) queueScans(
	ctx context.Context, pipe redis.Pipeliner, server string,
) map[cursorKey]*redis.ScanCmd {
	s.mu.Lock()
	defer s.mu.Unlock()
	pages := make(map[cursorKey]*redis.ScanCmd)
	for _, pattern := range s.patterns {
		t := cursorKey{server, pattern}
		if cursor, begun := s.cursors[t]; cursor != 0 || !begun {
			pages[t] = pipe.Scan(ctx, cursor, pattern, scanCount)
		}
	}
	return pages
}

// recordPages records the keys and cursors in the SCAN replies.
func (s *scanner) recordPages(pages map[cursorKey]*redis.ScanCmd) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scanned += scanCount // once, because all patterns scan the same keys
	for t, page := range pages {
		names, next := page.Val()
		for _, name := range names {
			s.record(name)
		}
		s.cursors[t] = next
	}
}
