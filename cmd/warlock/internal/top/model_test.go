package top

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

// noon is the time of the test snapshots.
var noon = time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)

const fence = 1794000000000000

func lock(key, owner string, mode warlock.Mode, waiters ...warlock.Waiter) board.Lock {
	h := warlock.Holder{ID: "018f-77aa", Owner: owner, Remaining: 8200 * time.Millisecond}
	return board.Lock{Since: noon.Add(-135 * time.Second), Status: warlock.Status{
		Key: key, Mode: mode, Fence: fence, Holders: []warlock.Holder{h}, Waiting: waiters,
	}}
}

// snapshot returns a snapshot with several kinds of lock.
func snapshot() board.Snapshot {
	waiter := warlock.Waiter{ID: "w", Owner: "web-4/1", Mode: warlock.ModeRead, For: time.Minute}
	permits, data := lock("imports", "api", warlock.ModePermit), lock("user", "", warlock.ModeWrite)
	permits.Limit, permits.MoreHolders = 5, 2
	data.Holders[0] = warlock.Holder{ID: "confidential", Remaining: -1}
	return board.Snapshot{At: noon, Found: noon, Locks: []board.Lock{
		lock("invoice:42", "web-3/4711", warlock.ModeWrite, waiter), permits, data,
		lock("evil\x1b[2J\u202e", strings.Repeat("語", 80), warlock.ModeRead),
	}}
}

// screen returns the words on a screen of the given size after msgs, of which strings are keys.
// It checks that the screen fits, and has nothing that must stay hidden.
func screen(t *testing.T, width, height int, msgs ...any) string {
	t.Helper()
	var m tea.Model = model{every: time.Hour, width: width, height: height}
	codes := map[string]rune{"enter": tea.KeyEnter, "esc": tea.KeyEscape}
	for _, msg := range msgs {
		if key, ok := msg.(string); ok && codes[key] != 0 {
			msg = tea.KeyPressMsg{Code: codes[key]}
		} else if ok {
			msg = tea.KeyPressMsg{Code: rune(key[0]), Text: key}
		}
		m, _ = m.Update(msg)
	}
	content := m.View().Content
	if w, h := lipgloss.Size(content); w > width || h != height {
		t.Errorf("%dx%d cells on a terminal of %dx%d:\n%s", w, h, width, height, content)
	}
	// The fence is only the highest token that a holder has reserved.
	for _, hidden := range []string{"\x1b[2J", "\u202e", "confidential", fmt.Sprint(fence)} {
		if strings.Contains(content, hidden) {
			t.Errorf("the screen has %q", hidden)
		}
	}
	return strings.Join(strings.Fields(ansi.Strip(content)), " ")
}

// A wrongType is the reply to a script that reads a key of another type.
type wrongType struct{}

func (wrongType) Error() string { return "WRONGTYPE Operation against a key script: ff7b" }
func (wrongType) RedisError()   {}

func TestScreens(t *testing.T) {
	all, reversed := snapshot(), snapshot()
	slices.Reverse(reversed.Locks)
	scanning := board.Snapshot{At: noon, Found: noon, Searched: 1000}
	freed := pollResult{generation: 1, read: noon}
	warned := snapshot()
	warned.Warning = strings.Repeat("may evict ", 12) + "a lock"
	wantScreens(t, map[string][]any{
		"> invoice:42 write web-3/4711 2m15s 8.2s 1 1m00s": {all},
		"> imports 3/5 permits api +2":                     {all, "j", reversed},
		"> user write (probably data)":                     {all, "/", "u*r", "enter"},
		"No key, holder or waiter contains xyz":            {all, "/", "xyz"},
		"> invoice:42":                                     {all, "/", "xyz", "enter", "esc"},

		"1 web-4/1 read 1m00s":         {all, "enter"},
		"3 of 5 permits held":          {all, "j", "enter"},
		"probably data and not a lock": {all, "G", "k", "enter"},
		"Not held.":                    {all, "enter", freed},
		warned.Warning:                 {warned},
		"a lock. Held by a writer":     {warned, "enter"},
		"warlock top help":             {all, "?"},

		"No lock has holders or waiters": {board.Snapshot{At: noon, Found: noon}},
		"Still scanning: 1000 keys":      {scanning},
	})
}

func TestScreensOfErrors(t *testing.T) {
	all, failed := snapshot(), snapshot()
	failed.At, failed.Err = noon.Add(time.Second), errors.New("refused\x1b[2J")
	read := pollResult{generation: 1, read: noon.Add(time.Second)}
	lost := pollResult{generation: 1, err: failed.Err}
	notALock := pollResult{generation: 1, err: wrongType{}}
	later := clock(noon.Add(125 * time.Second))
	wantScreens(t, map[string][]any{
		`Stale for 1.0s, since 12:00:00: refused\x1b[2J`: {all, failed},
		"Stale for 2m05s, since 12:00:00: refused":       {all, failed, later},
		"Stale for 2m04s, since 12:00:01: refused":       {all, "enter", read, lost, later},
		"Stale for 2m05s, since 12:00:00: ref":           {all, "enter", lost, later},
		"not a lock: the key":                            {all, "enter", notALock},
	})
}

// wantScreens checks that each key is on the screen after its messages, and that small screens fit.
func wantScreens(t *testing.T, screens map[string][]any) {
	t.Helper()
	for want, msgs := range screens {
		if got := screen(t, 120, 16, msgs...); !strings.Contains(got, want) {
			t.Errorf("the screen lacks %q: %s", want, got)
		}
		for _, size := range [][2]int{{1, 1}, {8, 3}, {20, 5}, {40, 8}, {60, 10}, {80, 24}} {
			screen(t, size[0], size[1], msgs...)
		}
	}
}

// Keys, owners, IDs and pasted text cannot control the terminal.
func TestUntrustedText(t *testing.T) {
	const evil = "\x1b[2J\u202e"
	l := lock(evil, evil, warlock.ModeWrite, warlock.Waiter{ID: evil + "-1"})
	l.Holders[0].ID = evil
	s := board.Snapshot{At: noon, Found: noon, Locks: []board.Lock{l}}
	for _, msgs := range [][]any{{s}, {s, "enter"}, {s, "/", tea.PasteMsg{Content: evil}}} {
		screen(t, 120, 16, msgs...) // fails if it has either part of evil
	}
}

// An empty list is no evidence that there are no locks while Redis returns an error.
func TestErrorIsNotShownAsNoLocks(t *testing.T) {
	for _, found := range []time.Time{{}, noon.Add(-time.Minute), noon} {
		got := screen(t, 80, 12, board.Snapshot{At: noon, Found: found, Err: errors.New("NOAUTH")})
		if strings.Contains(got, "No lock") || strings.Contains(got, "0 locks") ||
			!strings.Contains(got, "NOAUTH") {
			t.Errorf("found at %v: %s", found, got)
		}
	}
}

func TestShortDuration(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "0.0s", 0: "0.0s", 9990 * time.Millisecond: "9.9s", 10 * time.Second: "10s",
		59*time.Second + 999*time.Millisecond: "59s", 61 * time.Second: "1m01s",
		99*time.Hour + 59*time.Minute: "99h59m", 100 * time.Hour: "4d04h",
		99*24*time.Hour + 23*time.Hour: "99d23h",
		365 * 24 * time.Hour:           "365d",
	} {
		if got := shortDuration(d); got != want || ansi.StringWidth(got) > 6 {
			t.Errorf("shortDuration(%v) = %s, want %s", d, got, want)
		}
	}
}
