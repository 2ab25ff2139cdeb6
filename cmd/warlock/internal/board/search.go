package board

import (
	"context"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// A search goes through the keys of Redis for what the library keeps beside locks. It
// begins anew when it has seen all keys, and goes on where it was after an error.
type search struct {
	patterns []string // of the names that are looked for; none: known has all keys there are

	known map[string]string // by the key of a lock: its queue, or "". From the last whole pass.
	whole bool              // a pass has been whole

	atOnce bool // the last goOn was a whole pass

	mu    sync.Mutex        // guards what follows: the masters of a cluster are searched at once
	found map[string]string // as known, from this pass
	at    map[trail]uint64  // the cursors of this pass; 0: the end was reached
	seen  int               // about how many keys of Redis this pass has seen
}

// A trail is the way of one pattern through the keys of one server.
type trail struct{ server, pattern string }

// newSearch returns a search for the locks whose keys match a pattern of Redis.
func newSearch(pattern string) *search {
	s := &search{found: make(map[string]string), at: make(map[trail]uint64)}
	if pattern == "" {
		pattern = "*"
	}
	if !strings.ContainsAny(pattern, `*?[\`) {
		s.known, s.whole, s.atOnce = map[string]string{pattern: ""}, true, true
		return s
	}
	// The letters are of "fence" and "queue". A lock that this library holds has a fence,
	// and a lock with waiters has a queue.
	s.patterns = []string{"warlock:{" + pattern + "}:[fq]*e", pattern + ":warlock:[fq]*e"}
	if pattern == "*" { // one pattern finds both, and takes the server less time
		s.patterns = []string{"*warlock*:[fq]*e"}
	}
	return s
}

// companion matches the name of a fence or a queue. A key without a hash tag stands in
// braces there, and one with a hash tag stands first: see docs/design.md.
var companion = regexp.MustCompile(
	`(?s)^(?:warlock:\{(.+)\}|([^{]*\{[^}]+\}.*):warlock):(?:fence|queue)$`)

// note notes the lock of which name is a companion.
func (s *search) note(name string) {
	if m := companion.FindStringSubmatch(name); m != nil {
		s.found[strings.Clone(m[1]+m[2])] = name[:len(name)-len("queue")] + "queue"
	}
}

// keys returns the keys of the locks that were found, and their queues. Most of the locks
// may be free.
func (s *search) keys() map[string]string {
	all := make(map[string]string, len(s.known)+len(s.found))
	for _, some := range []map[string]string{s.known, s.found} {
		for key, queue := range some {
			all[key] = queue
		}
	}
	return all
}

// goOn searches until the end of the keys, or until that time. It looks at a page at
// least.
func (s *search) goOn(ctx context.Context, client redis.UniversalClient, until time.Time) error {
	if len(s.patterns) == 0 {
		return nil
	}
	var err error
	whole, anew := true, len(s.at) == 0
	if cluster, ok := client.(*redis.ClusterClient); ok {
		err = cluster.ForEachMaster(ctx, func(ctx context.Context, master *redis.Client) error {
			ended, err := s.through(ctx, master, master.Options().Addr, until)
			s.mu.Lock()
			defer s.mu.Unlock()
			whole = whole && ended
			return err
		})
	} else {
		whole, err = s.through(ctx, client, "", until)
	}
	s.atOnce = err == nil && whole && anew
	if err == nil && whole {
		s.known, s.whole, s.seen = s.found, true, 0
		s.found, s.at = make(map[string]string), make(map[trail]uint64)
	}
	return err
}

// pageKeys is how many keys a server looks at for one SCAN, which takes it about a
// millisecond.
const pageKeys = 1000

// through searches one server, and reports whether it has reached the end.
func (s *search) through(
	ctx context.Context, server redis.UniversalClient, name string, until time.Time,
) (ended bool, err error) {
	for n := 0; ; n++ {
		pipe := server.Pipeline()
		pages := s.pages(ctx, pipe, name)
		if len(pages) == 0 {
			return true, nil
		}
		if n > 0 && !time.Now().Before(until) {
			return false, nil
		}
		if _, err := pipe.Exec(ctx); err != nil {
			return false, err
		}
		s.turn(pages)
	}
}

// pages puts into pipe what asks a server for the next page of each pattern.
func (s *search) pages(
	ctx context.Context, pipe redis.Pipeliner, server string,
) map[trail]*redis.ScanCmd {
	s.mu.Lock()
	defer s.mu.Unlock()
	pages := make(map[trail]*redis.ScanCmd)
	for _, pattern := range s.patterns {
		t := trail{server, pattern}
		if cursor, begun := s.at[t]; cursor != 0 || !begun {
			pages[t] = pipe.Scan(ctx, cursor, pattern, pageKeys)
		}
	}
	return pages
}

// turn takes in what stands on the pages.
func (s *search) turn(pages map[trail]*redis.ScanCmd) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen += pageKeys // the patterns go through the same keys
	for t, page := range pages {
		names, next := page.Val()
		for _, name := range names {
			s.note(name)
		}
		s.at[t] = next
	}
}
