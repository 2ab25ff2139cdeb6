package serve

import (
	"errors"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

func TestText(t *testing.T) {
	long := strings.Repeat("ü", maxTextLen)
	for s, want := range map[string]string{
		"invoice:42":      "invoice:42",
		"größe/1 <b>&amp": "größe/1 <b>&amp",
		"":                `""`,
		"a\x00b":          `"a\x00b"`,
		"a\xffb":          `"a\xffb"`,
		"a\nb":            `"a\nb"`,
		"a\u202eb":        `"a\u202eb"`, // right-to-left override
		`"a"`:             `"\"a\""`,
		long:              long,
		long + "x":        long + "…",
		long + "\xff":     long + "…",
	} {
		if got := text(s); got != want {
			t.Errorf("text(%q) = %q, want %q", s, got, want)
		}
	}
}

// everyByte returns all 256 byte values, URL syntax and non-ASCII text.
func everyByte() string {
	var b strings.Builder
	for c := range 256 {
		b.WriteByte(byte(c))
	}
	return b.String() + "a/b?c=d&key=e#f%00%zz+ü漢 "
}

func TestRefSurvivesAURL(t *testing.T) {
	for _, key := range []string{"invoice:42", "", "\x00", everyByte()} {
		what, err := parseTopic("x=1&key=" + ref(key))
		if err != nil || what.list || what.key != key {
			t.Errorf("%q came back as %q: %v", key, what.key, err)
		}
		u, err := url.Parse("http://localhost:7379/lock?key=" + ref(key))
		if err != nil || u.Query().Get("key") != key {
			t.Errorf("%q does not survive a URL: %v", key, err)
		}
	}
	if ref(strings.Repeat("x", maxRefBytes+1)) != "" {
		t.Error("an overlong key has a ref")
	}
	if _, err := parseTopic("key=%zz"); err == nil {
		t.Error("a malformed query is accepted")
	}
	if what, err := parseTopic(""); err != nil || !what.list {
		t.Errorf("no key means %v, %v", what, err)
	}
}

func TestRowsOfAList(t *testing.T) {
	now := time.Now()
	waiting := []warlock.Waiter{{ID: "w1", For: 9 * time.Second}, {ID: "w2", For: time.Second}}
	readers := []warlock.Holder{{ID: "x", Owner: "web-1/7", Remaining: 8 * time.Second}, {ID: "y"}}
	s := board.Snapshot{At: now, Found: now, More: 3, Searched: 1000, Locks: []board.Lock{
		{Since: now.Add(-time.Minute), Status: warlock.Status{
			Key: "a b", Mode: warlock.ModeRead, Holders: readers, MoreHolders: 1,
			Waiting: waiting, MoreWaiting: 5,
		}},
		{Since: now, Status: warlock.Status{
			Key: "b", Mode: warlock.ModeWrite,
			Holders: []warlock.Holder{{ID: "plain", Remaining: -1}},
		}},
		{Status: warlock.Status{Key: "c", Waiting: waiting[:1]}},
		{Since: now, Status: warlock.Status{
			Key: "d", Mode: warlock.ModePermit, Holders: readers, MoreHolders: 1, Limit: 5,
		}},
	}}
	view := newListView(s)
	want := []lockRow{
		{"a+b", "a b", "read", "web-1/7 and 2 more", 3, 0, "1 min 0 s", "8.0 s", 7, "9.0 s", 60_000,
			"x web-1/7 y w1 w2 ", "web-1/7", ""},
		{"b", "b", "write", "(probably data)", 1, 0, "", "no expiry", 0, "", 0,
			"", "(probably data)", "data"},
		{"c", "c", "free", "", 0, 0, "", "", 1, "9.0 s", 0, "w1 ", "", ""},
		{"d", "d", "permit", "web-1/7 and 2 more", 3, 5, "0.0 s", "8.0 s", 0, "", 0,
			"x web-1/7 y ", "web-1/7", ""},
	}
	for i, row := range want {
		if view.Locks[i] != row {
			t.Errorf("row %d is %+v, want %+v", i, view.Locks[i], row)
		}
	}
	if view.More != 3 || view.Searched != 1000 || view.Error != "" || view.Old {
		t.Errorf("%d more, %d keys searched, error %q, old: %v",
			view.More, view.Searched, view.Error, view.Old)
	}
}

// The list reports how many holders and waiters are not searchable.
func TestNamesOfAListAreBounded(t *testing.T) {
	busy := board.Lock{Status: warlock.Status{MoreWaiting: 3}}
	busy.Waiting = make([]warlock.Waiter, maxNames+2)
	busy.Holders = []warlock.Holder{{ID: "x", Owner: "a b"}}
	quiet := board.Lock{Status: warlock.Status{Holders: busy.Holders}}
	view := newListView(board.Snapshot{Locks: []board.Lock{busy, quiet}})
	if view.Unnamed != 3+3+1 || view.Locks[1].Names != "" ||
		!strings.HasPrefix(view.Locks[0].Names, "x a b ") {
		t.Errorf("%d are not named; the last lock has %q", view.Unnamed, view.Locks[1].Names)
	}
}

// After a failed poll, times are as of the last successful one.
func TestStaleListKeepsItsTimes(t *testing.T) {
	found := time.UnixMilli(1000)
	s := board.Snapshot{At: found.Add(time.Minute), Found: found, Locks: []board.Lock{
		{Since: found.Add(-time.Second), Status: warlock.Status{
			Key: "a", Holders: []warlock.Holder{{ID: "x"}},
		}},
	}}
	s.Err = errors.New("warlock: list \"*\":\n no route")
	v := newListView(s)
	if !v.Old || v.At != 1000 || v.Locks[0].Held != "1.0 s" || v.Error != `list "*": no route` {
		t.Errorf("%+v", v)
	}
	if v := newListView(board.Snapshot{At: found, Err: s.Err}); !v.Old || v.At != 0 {
		t.Errorf("before anything was found: %+v", v)
	}
}

func TestViewOfALockIsBounded(t *testing.T) {
	s := warlock.Status{
		Key: "k", Holders: make([]warlock.Holder, 1000), MoreHolders: 5,
		Waiting: make([]warlock.Waiter, 1000), MoreWaiting: 7, Fence: 1 << 60,
	}
	v := newLockView(s, nil, time.Now())
	if len(v.Holders) != maxRows || v.MoreHolders != 1005-maxRows {
		t.Errorf("%d holders and %d more", len(v.Holders), v.MoreHolders)
	}
	if len(v.Waiting) != maxRows || v.MoreWaiting != 1007-maxRows {
		t.Errorf("%d waiters and %d more", len(v.Waiting), v.MoreWaiting)
	}
	if v.Fence != "1152921504606846976" {
		t.Errorf("token %q", v.Fence)
	}
}

// Renewals do not change the order in which a page shows holders.
func TestHoldersStayInOrder(t *testing.T) {
	now := time.Now()
	since := map[string]time.Time{"first": now.Add(-time.Minute), "b": now, "c": now}
	holders := []warlock.Holder{{ID: "b", Owner: "web-2"}, {ID: "c", Owner: "web-1"}, {ID: "first"}}
	s := warlock.Status{Key: "k", Mode: warlock.ModePermit, Limit: 5, Holders: holders}
	v := newLockView(s, since, now)
	if v.Holders[0].ID != "first" || v.Holders[1].ID != "c" || v.Holders[2].ID != "b" {
		t.Errorf("the holders are %+v", v.Holders)
	}
	if v.Mode != "permit" || v.Limit != 5 {
		t.Errorf("mode %s, limit %d", v.Mode, v.Limit)
	}
}

func TestUpdateSeen(t *testing.T) {
	first, now := time.Unix(1, 0), time.Unix(9, 0)
	before := map[string]time.Time{"a": first, "gone": first}
	since := updateSeen(before, []warlock.Holder{{ID: "a"}, {ID: "b"}}, now)
	if len(since) != 2 || since["a"] != first || since["b"] != now {
		t.Errorf("since %v", since)
	}
}
