package top

import (
	"fmt"
	"strings"
	"testing"

	tea "charm.land/bubbletea/v2"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

// filtered returns the locks of s that are listed once the user has pasted query.
func filtered(s board.Snapshot, query string) []board.Lock {
	m, _ := model{snapshot: s, filtering: true}.Update(tea.PasteMsg{Content: query})
	return m.(model).locks
}

// invoices returns a snapshot in which the best matches are not the busiest locks.
func invoices() board.Snapshot {
	s := board.Snapshot{At: noon, Found: noon}
	add := func(key, owner string) {
		s.Locks = append(s.Locks, lock(key, owner, warlock.ModeWrite))
	}
	add("lock:invoice:3", "web-7/1")
	add("lock:invoice:7:pdf", "web/1")
	add("old:lock:invoice:7", "web/1")
	for _, n := range []int{70, 12, 7, 2, 1} {
		add(fmt.Sprint("lock:invoice:", n), fmt.Sprintf("web/7%d7", n))
	}
	add("lock:web", "api/1")
	return s
}

func TestFilterOrder(t *testing.T) {
	for query, want := range map[string]string{
		"invoice:*":      "3|7:pdf|old:7|70|12|7|2|1",
		"invoice:?":      "3|old:7|7|2|1",
		"invoice 7":      "old:7|7|7:pdf|70|3",
		"lock:invoice:7": "7|old:7|7:pdf|70",
		"Invoice:1":      "1|12",
		"web":            "lock:web|3|7:pdf|old:7|70|12|7|2|1",
		"727":            "2",
		" ":              "3|7:pdf|old:7|70|12|7|2|1|lock:web",
	} {
		var keys []string
		for _, l := range filtered(invoices(), query) {
			keys = append(keys, strings.Replace(l.Key, "lock:invoice:", "", 1))
		}
		if got := strings.Join(keys, "|"); got != want {
			t.Errorf("%q lists %s, want %s", query, got, want)
		}
	}
}

func TestFilterSelectsTheBestMatch(t *testing.T) {
	got := screen(t, 120, 16, invoices(), "j", "/", "lock:invoice:7")
	if !strings.Contains(got, "> lock:invoice:7 write") {
		t.Errorf("the screen is %s", got)
	}
}

// A row shows its text quoted or cut, but the filter sees the text itself.
func TestFilterOfWholeText(t *testing.T) {
	const word = "نامه\u200cها" // has a zero-width non-joiner
	waiter := warlock.Waiter{Owner: "web-schiff\u200cfahrt"}
	data := lock("data", "", warlock.ModeWrite)
	data.Holders[0] = warlock.Holder{ID: "confidential", Remaining: -1}
	s := board.Snapshot{Locks: []board.Lock{
		lock("lock:"+word+":1", "a", warlock.ModeWrite),
		lock(strings.Repeat("k", maxTextLen)+":tail:1", "b", warlock.ModeWrite),
		lock("held", "web-auf\u200clage", warlock.ModeWrite),
		lock("waited\xff", "d", warlock.ModeWrite, waiter),
		data,
	}}
	for query, want := range map[string]int{
		word: 0, "tail": 1, "tail:?": 1, "auf\u200clage": 2, "schiff\u200cfahrt": 3,
		`waited\xff`: 3, "waited?": 3,
	} {
		if got := filtered(s, query); len(got) != 1 || got[0].Key != s.Locks[want].Key {
			t.Errorf("%q lists %+v", query, got)
		}
	}
	if got := filtered(s, "confidential"); len(got) > 0 {
		t.Errorf("the filter reveals a value: %+v", got)
	}
}
