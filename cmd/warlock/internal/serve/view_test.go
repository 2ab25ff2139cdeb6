package serve

import (
	"errors"
	"net/url"
	"reflect"
	"slices"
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
		u, err := url.Parse("http://localhost:7379/lock?key=" + ref(key))
		if err != nil || u.Query().Get("key") != key {
			t.Errorf("%q does not survive a URL: %v", key, err)
		}
	}
	if ref(strings.Repeat("x", maxRefBytes+1)) != "" {
		t.Error("an overlong key has a ref")
	}
}

// anID is an ID in warlock's form, to which a test can add digits.
const anID = "018f3c2a-77aa-4bcd-8def-0123456789ab:1"

func TestRowsOfAList(t *testing.T) {
	now := time.Now()
	waiting := []warlock.Waiter{{ID: anID + "1", Owner: "w", For: 9 * time.Second}, {ID: "other"}}
	readers := []warlock.Holder{{ID: anID, Owner: "web-1/7", Remaining: 8 * time.Second}}
	s := board.Snapshot{At: now, Found: now, More: 3, Searched: 1000, Locks: []board.Lock{
		{Since: now.Add(-time.Minute), Status: warlock.Status{
			Key: "a b", Mode: warlock.ModeRead, Holders: readers, MoreHolders: 2,
			Waiting: waiting, MoreWaiting: 5,
		}},
		{Since: now, Status: warlock.Status{
			Key: "b", Mode: warlock.ModeWrite,
			Holders: []warlock.Holder{{ID: "plain", Remaining: -1}},
		}},
		{Status: warlock.Status{Key: "c", Waiting: waiting[:1]}},
		{Since: now, Status: warlock.Status{
			Key: "d", Mode: warlock.ModePermit, Holders: readers, MoreHolders: 2, Limit: 5,
		}},
	}}
	view := newListView(s)
	want := []lockRow{
		{"a+b", "a b", "read", "web-1/7", 3, 0, "1 min 0 s", "8.0 s", 7, "9.0 s", 60_000, "",
			[]string{"web-1/7", "w"}, []string{anID, anID + "1"}},
		{"b", "b", "write", "(probably data)", 1, 0, "", "no expiry", 0, "", 0, "data", nil, nil},
		{"c", "c", "free", "", 0, 0, "", "", 1, "9.0 s", 0, "",
			[]string{"w"}, []string{anID + "1"}},
		{"d", "d", "permit", "web-1/7", 3, 5, "0.0 s", "8.0 s", 0, "", 0, "",
			[]string{"web-1/7"}, []string{anID}},
	}
	for i, row := range want {
		if !reflect.DeepEqual(view.Locks[i], row) {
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
	busy.Holders = []warlock.Holder{{ID: anID, Owner: "a b"}}
	quiet := board.Lock{Status: warlock.Status{Holders: busy.Holders}}
	view := newListView(board.Snapshot{Locks: []board.Lock{busy, quiet}})
	if view.Unnamed != 3+3+1 || view.Locks[1].Names != nil ||
		!slices.Equal(view.Locks[0].Names, []string{"a b"}) {
		t.Errorf("%d are not named; the last lock has %q", view.Unnamed, view.Locks[1].Names)
	}
}

// After a failed poll, times are as of the last successful one.
func TestStaleListKeepsItsTimes(t *testing.T) {
	found := time.UnixMilli(1000)
	s := board.Snapshot{At: found.Add(time.Minute), Found: found, Locks: []board.Lock{
		{Since: found.Add(-time.Second), Status: warlock.Status{
			Key: "a", Holders: []warlock.Holder{{ID: anID}},
		}},
	}}
	s.Err = errors.New("warlock: list \"*\":\n no route")
	v := newListView(s)
	if !v.Old || v.At != 1000 || v.Locks[0].Held != "1.0 s" ||
		v.Error != `Redis: list "*": no route` {
		t.Errorf("%+v", v)
	}
	if v := newListView(board.Snapshot{At: found, Err: s.Err}); !v.Old || v.At != 0 {
		t.Errorf("before anything was found: %+v", v)
	}
}

func TestViewOfALockIsBounded(t *testing.T) {
	s := warlock.Status{
		Key: "k", Holders: make([]warlock.Holder, 1000), MoreHolders: 5,
		Waiting: make([]warlock.Waiter, 1000), MoreWaiting: 7,
	}
	v := newLockView(s, newSecret(), time.Now())
	if len(v.Holders) != maxRows || v.MoreHolders != 1005-maxRows {
		t.Errorf("%d holders and %d more", len(v.Holders), v.MoreHolders)
	}
	if len(v.Waiting) != maxRows || v.MoreWaiting != 1007-maxRows {
		t.Errorf("%d waiters and %d more", len(v.Waiting), v.MoreWaiting)
	}
}

// Renewals do not change the order in which a page shows holders.
func TestHoldersStayInOrder(t *testing.T) {
	holders := []warlock.Holder{
		{ID: anID + "1", Owner: "web-2"}, {ID: anID + "2", Owner: "web-1"}, {ID: anID},
	}
	s := warlock.Status{Key: "k", Mode: warlock.ModePermit, Limit: 5, Holders: holders}
	v := newLockView(s, newSecret(), time.Now())
	if v.Holders[0].Owner != "ID "+anID || v.Holders[1].Owner != "web-1" {
		t.Errorf("the holders are %+v", v.Holders)
	}
	if v.Mode != "permit" || v.Limit != 5 {
		t.Errorf("mode %s, limit %d", v.Mode, v.Limit)
	}
}
