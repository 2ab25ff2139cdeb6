package serve

import (
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// watch opens a stream and reads its greeting.
func (s *site) watch(query string) *eventReader {
	s.t.Helper()
	stream := s.events(query)
	if h := stream.hello(); h.Break || h.Forgery != "" {
		s.t.Errorf("the greeting allows breaking locks: %+v", h)
	}
	return stream
}

func TestStreamOfTheList(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		list := s.watch("")
		if v := news[listView](list, 0); len(v.Locks) != 0 || v.Error != "" {
			t.Errorf("without locks: %+v", v)
		}
		hold(t, on, "invoice:42", "web-3/4711")
		queue(t, on, "invoice:42", "web-4/1", 1)
		news[listView](list, time.Second)
		row := news[listView](list, time.Second).Locks[0]
		want := lockRow{
			Ref: "invoice%3A42", Key: "invoice:42", Mode: "write", Holder: "web-3/4711", Holders: 1,
			Held: "1.0 s", HeldFor: 1000, Lease: "9 min 58 s", Waiting: 1, Longest: "2.0 s",
			Names: []string{"web-3/4711", "web-4/1"}, IDs: row.IDs,
		}
		if !reflect.DeepEqual(row, want) {
			t.Errorf("the row is %+v, want %+v", row, want)
		}
		list.close()
		time.Sleep(time.Minute)
		if row := news[listView](s.watch(""), 0).Locks[0]; row.Held != "1 min 1 s" {
			t.Errorf("after a reload, the lock is held for %s", row.Held)
		}
	})
}

func TestStreamOfALock(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		key := everyByte()
		lock := s.watch("?key=" + ref(key))
		want := func(after time.Duration, want string) {
			t.Helper()
			v := news[lockView](lock, after)
			got := v.Error + v.Mode
			for _, h := range v.Holders {
				got += ", " + h.Owner + " holds"
			}
			for _, w := range v.Waiting {
				got += ", " + w.Owner + " waits"
			}
			if got != want {
				t.Errorf("the view is %q, want %q", got, want)
			}
		}
		const pause = 250 * time.Millisecond
		want(0, "free")
		m := hold(t, on, key, "a")
		want(pause, "write, a holds")
		queue(t, on, key, "b", 1)
		queue(t, on, key, "c", 2)
		want(pause, "write, a holds, b waits, c waits")
		m.Unlock()
		want(pause, "write, b holds, c waits")
	})
}

func TestStreamsReportAnOutage(t *testing.T) {
	for query, pause := range map[string]time.Duration{"": listPause, "?key=a": lockPause} {
		inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
			type view struct {
				At    int64
				Error string
				Old   bool
			}
			stream := s.watch(query)
			before := news[view](stream, 0)
			on.Link.Down()
			var during view // arrives after go-redis's random backoff
			stream.next(&during)
			if during.Error == "" || !during.Old || during.At != before.At {
				t.Errorf("%q: during the outage: %+v", query, during)
			}
			on.Link.Up()
			if after := news[view](stream, pause); after.Error != "" || after.Old {
				t.Errorf("%q: after the outage: %+v", query, after)
			}
		})
	}
}

func TestStreamsReportUnusableKeys(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		hold(t, on, "a", "web-1/1")
		hold(t, on, "b", "web-2/2")
		on.Do("DEL", "a")
		on.Do("LPUSH", "a", "x")
		if v := news[listView](s.watch(""), 0); len(v.Locks) != 1 || v.Error == "" || v.Old {
			t.Errorf("with a list in place of a lock: %+v", v)
		}
		v := news[lockView](s.watch("?key="+ref("{a}:warlock:queue")), 0)
		if !strings.HasPrefix(v.Error, "unusable key") {
			t.Errorf("with the name of a queue: %+v", v)
		}
		if resp := s.do("GET", "/events?key=%zz", ""); resp.StatusCode != http.StatusBadRequest {
			t.Errorf("a broken query: %s", resp.Status)
		}
	})
}

// sources returns how many sources the hub runs.
func (s *Server) sources() int {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	return len(s.hub.feeds)
}

func TestNoPollingWithoutPages(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		streams := []*eventReader{s.watch(""), s.watch(""), s.watch("?key=a"), s.watch("?key=b")}
		if n := s.sources(); n != 3 {
			t.Errorf("%d sources run for 4 streams of 3 topics", n)
		}
		for _, stream := range streams {
			stream.close()
		}
		redistest.Within(t, 0, func() bool { return s.sources() == 0 }, "the sources have ended")
	})
}

func TestPageThatDoesNotReadIsDropped(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		news[listView](s.watch(""), 0)
		redistest.After(t, listPause+writeTimeout,
			func() bool { return s.sources() == 0 }, "it is dropped")
	})
}

func TestStreamsAreBounded(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		for range maxStreams {
			s.watch("")
		}
		resp := s.do("GET", "/events", "")
		text := s.text(resp)
		if resp.StatusCode != http.StatusServiceUnavailable || !strings.Contains(text, "too many") {
			t.Errorf("one more: %s: %s", resp.Status, text)
		}
		foreign := s.do("GET", "/events", "", header("Sec-Fetch-Site", "cross-site"))
		if foreign.StatusCode != http.StatusForbidden {
			t.Errorf("a stream for another site: %s", foreign.Status)
		}
	})
}

func TestServerStops(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		stream, start := s.watch(""), time.Now()
		stopped := make(chan time.Duration, 1)
		go func() {
			s.stop()
			stopped <- time.Since(start)
		}()
		if _, err := io.Copy(io.Discard, stream.lines); err != nil || time.Since(start) != 0 {
			t.Errorf("a stream ends after %v with %v", time.Since(start), err)
		}
		// http.Server checks for idle connections after 1 ms, plus up to 10 %.
		if took := <-stopped; took > 1100*time.Microsecond {
			t.Errorf("it took %v to stop", took)
		}
	})
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		s.watch("") // is not read, and so blocks a write
		on.WaitIdle()
		start := time.Now()
		s.stop()
		if time.Since(start) != shutdownTimeout {
			t.Errorf("stuck page: stopped after %v, want %v", time.Since(start), shutdownTimeout)
		}
	})
}
