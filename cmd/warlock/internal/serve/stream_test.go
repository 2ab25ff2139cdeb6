package serve

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// A holder's time counts from when the server first saw it, not from when the page was opened.
func TestStreamOfTheList(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
		hold(t, on, "a\u202eb", "web\n3") // the key has a right-to-left override
		list := s.watch("")
		next[listView](list)
		list.close()
		time.Sleep(time.Minute)
		row := next[listView](s.watch("")).Locks[0]
		if row.Key != `"a\u202eb"` || row.Holder != `"web\n3"` || row.Held != "1 min 0 s" {
			t.Errorf("the row is %+v", row)
		}
	})
}

func TestStreamsReportAnOutage(t *testing.T) {
	for _, query := range []string{"", "?key=a"} {
		inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
			stream := s.watch(query)
			before := next[lockView](stream)
			on.Link.Down()
			if v := next[lockView](stream); v.Error == "" || !v.Old || v.At != before.At {
				t.Errorf("%q: during the outage: %+v", query, v)
			}
			on.Link.Up()
			if v := next[lockView](stream); v.Error != "" || v.Old {
				t.Errorf("%q: after the outage: %+v", query, v)
			}
		})
	}
}

// sources returns how many sources the hub runs.
func (s *Server) sources() int {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	return len(s.hub.feeds)
}

func TestPagesShareTheirRequests(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		streams := []*eventReader{s.watch(""), s.watch(""), s.watch("?key=a"), s.watch("?key=b")}
		if n := s.sources(); n != 3 {
			t.Errorf("%d sources run for 4 streams of 3 topics", n)
		}
		for _, stream := range streams[1:] {
			stream.close()
		}
		redistest.Within(t, 0, func() bool { return s.sources() == 1 }, "only one source is left")
		redistest.Within(t, time.Minute, func() bool { return s.sources() == 0 },
			"the page that does not read is dropped")
	})
}

func TestStreamsAreBounded(t *testing.T) {
	inSite(t, Options{}, func(t *testing.T, _ *redistest.Server, s *site) {
		s.watch("").close() // no longer counts
		redistest.Within(t, 0, func() bool { return s.sources() == 0 }, "the stream has ended")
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

// A page that opens during an outage cannot work out the age: its clock may differ.
func TestStaleValuesHaveAnAge(t *testing.T) {
	for _, query := range []string{"", "?key=a"} {
		inSite(t, Options{}, func(t *testing.T, on *redistest.Server, s *site) {
			stream := s.watch(query)
			read := time.UnixMilli(next[lockView](stream).At)
			on.Link.Down()
			for range 3 {
				age := next[struct{ Age int64 }](stream).Age
				if want := time.Since(read).Milliseconds(); age != want {
					t.Errorf("%q: the age is %d ms, want %d", query, age, want)
				}
			}
		})
	}
}
