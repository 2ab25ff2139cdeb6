package top

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	tea "charm.land/bubbletea/v2"
	"github.com/charmbracelet/x/ansi"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// noon is the time of the test snapshots.
var noon = time.Date(2026, 11, 20, 12, 0, 0, 0, time.UTC)

func writer(key, owner string, held time.Duration, waits ...time.Duration) board.Lock {
	l := board.Lock{Since: noon.Add(-held)}
	l.Key, l.Mode, l.Fence = key, warlock.ModeWrite, 1794000000000000
	const left = 8200 * time.Millisecond
	l.Holders = []warlock.Holder{{ID: "018f3c2a-77aa/" + owner, Owner: owner, Remaining: left}}
	for i, wait := range waits {
		w := warlock.Waiter{ID: fmt.Sprintf("w%d-aa", i), Mode: warlock.ModeWrite, For: wait}
		if i > 0 {
			w.Owner, w.Mode = fmt.Sprintf("web-%d/4711", i), warlock.ModeRead
		}
		l.Waiting = append(l.Waiting, w)
	}
	return l
}

// snapshot returns a snapshot with every kind of lock.
func snapshot() board.Snapshot {
	free := board.Lock{Since: noon}
	free.Key = "left"
	free.Waiting = []warlock.Waiter{{ID: "x-1", Mode: warlock.ModeWrite, For: time.Second}}
	shared := writer("price-list", "api-1/30", 90*time.Minute)
	shared.Mode, shared.MoreHolders = warlock.ModeRead, 2
	shared.Longer = true
	setnx := writer("cron", "", 26*time.Hour)
	setnx.Holders = []warlock.Holder{{ID: "host-7", Remaining: -1}}
	return board.Snapshot{At: noon, Found: noon, Locks: []board.Lock{
		writer("invoice:42", "web-3/4711", 135*time.Second, 65*time.Second, 3*time.Second),
		free,
		shared,
		writer("evil\x1b[2J\u202ekey", "web-1/30", 2*time.Second),
		writer("日本語のとても長いキー:請求書:四十二",
			"checkout-worker-7d9f8b6c5-x2k4j/48213", time.Second),
		setnx,
	}}
}

// semaphore returns a semaphore with a limit of 5.
func semaphore(key string, held int, waits ...time.Duration) board.Lock {
	l := writer(key, "api-1/30", time.Minute, waits...)
	l.Mode, l.Limit = warlock.ModePermit, 5
	for i := 1; i < held; i++ {
		l.Holders = append(l.Holders, warlock.Holder{ID: fmt.Sprint("h", i), Owner: "api-2/31"})
	}
	for i := range l.Waiting {
		l.Waiting[i].Mode = warlock.ModePermit
	}
	return l
}

// press returns the message for the named key.
func press(name string) tea.KeyPressMsg {
	codes := map[string]rune{
		"up": tea.KeyUp, "down": tea.KeyDown, "pgup": tea.KeyPgUp, "pgdown": tea.KeyPgDown,
		"enter": tea.KeyEnter, "esc": tea.KeyEscape, "backspace": tea.KeyBackspace,
		"end": tea.KeyEnd, "home": tea.KeyHome,
	}
	if code, ok := codes[name]; ok {
		return tea.KeyPressMsg{Code: code}
	}
	if rest, ok := strings.CutPrefix(name, "ctrl+"); ok {
		return tea.KeyPressMsg{Code: rune(rest[0]), Mod: tea.ModCtrl}
	}
	return tea.KeyPressMsg{Code: []rune(name)[0], Text: name}
}

// apply applies msgs to m and returns the last command. Strings are key presses.
func apply(t *testing.T, m model, msgs ...any) (model, tea.Cmd) {
	t.Helper()
	var cmd tea.Cmd
	for _, msg := range msgs {
		if key, ok := msg.(string); ok {
			msg = press(key)
		}
		var next tea.Model
		next, cmd = m.Update(msg)
		m = next.(model)
		check(t, m)
	}
	return m, cmd
}

// check fails the test if the screen does not fit the terminal or contains control
// characters other than styling.
func check(t *testing.T, m model) {
	t.Helper()
	if m.width <= 0 || m.height <= 0 {
		return
	}
	content := m.View().Content
	lines := strings.Split(content, "\n")
	if len(lines) != m.height {
		t.Errorf("%d lines on a terminal of %dx%d:\n%s", len(lines), m.width, m.height, screen(m))
	}
	for _, l := range lines {
		if w := ansi.StringWidth(l); w > m.width {
			t.Errorf("a line of %d cells on a terminal of %dx%d: %q", w, m.width, m.height, l)
		}
	}
	for _, r := range ansi.Strip(content) {
		if r != '\n' && (r < ' ' || r >= 0x7f && r < 0xa0 || r == '\u202e') {
			t.Errorf("the screen has the character %U", r)
		}
	}
}

// screen returns the text on the screen of m, without trailing spaces.
func screen(m model) string {
	lines := strings.Split(ansi.Strip(m.View().Content), "\n")
	for i, l := range lines {
		lines[i] = strings.TrimRight(l, " ")
	}
	return strings.Join(lines, "\n") + "\n"
}

// golden compares the screen of m with a file.
func golden(t *testing.T, m model, name string) {
	t.Helper()
	file := filepath.Join("testdata", name+".txt")
	got := screen(m)
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("%s: the screen is\n%swant\n%s", name, got, want)
	}
}

func size(width, height int) tea.WindowSizeMsg {
	return tea.WindowSizeMsg{Width: width, Height: height}
}

// newModel returns a model whose inspect function returns status and err.
func newModel(status warlock.Status, err error) model {
	inspect := func(string) (warlock.Status, error) { return status, err }
	return model{every: time.Hour, redis: "redis://localhost:6379/0", inspect: inspect}
}

func TestScreens(t *testing.T) {
	failed := snapshot()
	failed.At = noon.Add(3 * time.Second)
	failed.Err = errors.New("warlock: list \"*\": dial tcp: refused\x1b[2J")
	many := snapshot()
	many.More = 200
	searching := snapshot()
	searching.Searched = 1_240_000
	opened := pollResult{1, snapshot().Locks[0].Status, noon.Add(time.Second), nil}
	opened.status.MoreWaiting = 12
	free := pollResult{generation: 1, read: noon}
	lost := pollResult{generation: 1, err: errors.New("warlock: dial tcp: refused")}
	for name, c := range map[string]struct {
		size tea.WindowSizeMsg
		msgs []any
	}{
		"before":      {size(80, 12), nil},
		"empty":       {size(80, 12), []any{board.Snapshot{At: noon, Found: noon}}},
		"searching":   {size(80, 12), []any{searching}},
		"none-yet":    {size(80, 12), []any{board.Snapshot{At: noon, Found: noon, Searched: 1000}}},
		"100x16":      {size(100, 16), []any{snapshot()}},
		"80x24":       {size(80, 24), []any{many, "down", "down"}},
		"60x10":       {size(60, 10), []any{snapshot()}},
		"40x8":        {size(40, 8), []any{snapshot()}},
		"20x5":        {size(20, 5), []any{snapshot(), "end"}},
		"8x3":         {size(8, 3), []any{snapshot()}},
		"error":       {size(80, 12), []any{snapshot(), failed}},
		"error-first": {size(80, 12), []any{board.Snapshot{At: noon, Err: failed.Err}}},
		"filter":      {size(80, 12), []any{snapshot(), "/", "w", "e", "b"}},
		"filter-none": {size(80, 12), []any{snapshot(), "/", "x", "y", "z", "enter"}},
		"lock":        {size(80, 14), []any{snapshot(), "enter", opened}},
		"lock-40x8":   {size(40, 8), []any{snapshot(), "enter", opened, "down", "down"}},
		"lock-error":  {size(80, 14), []any{snapshot(), "enter", opened, lost}},
		"lock-free":   {size(80, 12), []any{snapshot(), "enter", free}},
		"help":        {size(80, 24), []any{snapshot(), "?"}},
	} {
		t.Run(name, func(t *testing.T) {
			m, _ := apply(t, newModel(warlock.Status{}, nil), append([]any{c.size}, c.msgs...)...)
			golden(t, m, name)
		})
	}
}

func TestSemaphoreScreens(t *testing.T) {
	permits := board.Snapshot{At: noon, Found: noon, Locks: []board.Lock{
		semaphore("geocoder", 5, time.Minute), semaphore("imports", 3), snapshot().Locks[2],
	}}
	m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 12), permits)
	golden(t, m, "permits")
	m, _ = apply(t, m, "down", "enter")
	golden(t, m, "permits-open")
}

func TestFinishedAndDataScreens(t *testing.T) {
	finished := writer("cron:report", "cron-1/7", time.Hour)
	finished.Holders[0].ID = "018f3c2a-77aa-4bcd-8def-0123456789ab:01/cron-1/7"
	finished.Holders[0].Remaining = 50 * time.Minute
	data := writer("user:42", "", time.Hour, time.Second)
	data.Holders[0] = warlock.Holder{ID: "confidential", Remaining: -1}
	s := board.Snapshot{At: noon, Found: noon, Locks: []board.Lock{
		data, finished, semaphore("imports:eu-west-1", 3),
	}}
	m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 12), s)
	golden(t, m, "not-running")
	m, _ = apply(t, m, "enter")
	golden(t, m, "lock-data")
	m, _ = apply(t, m, "esc", "down", "enter")
	golden(t, m, "lock-finished")
}

// An empty list is no evidence that there are no locks while Redis returns an error.
func TestErrorIsNotShownAsNoLocks(t *testing.T) {
	err := errors.New("WRONGPASS " + strings.Repeat("and so on ", 8) + "until the end")
	for _, found := range []time.Time{{}, noon.Add(-time.Minute), noon} {
		s := board.Snapshot{At: noon, Found: found, Err: err}
		m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 12), s)
		got := screen(m)
		if strings.Contains(got, "No lock") || strings.Contains(got, "0 locks") ||
			!strings.Contains(got, "until the end") {
			t.Errorf("found at %v:\n%s", found, got)
		}
		if stale := found.Equal(noon.Add(-time.Minute)); strings.Contains(got, "Stale") != stale {
			t.Errorf("found at %v, which is stale: %v:\n%s", found, stale, got)
		}
	}
}

func TestEverySizeFits(t *testing.T) {
	failed := snapshot()
	failed.Err, failed.More = errors.New(strings.Repeat("failed ", 50)), 10
	m, _ := apply(t, newModel(snapshot().Locks[0].Status, nil), size(80, 24), snapshot())
	for _, msgs := range [][]any{
		{board.Snapshot{At: noon, Found: noon}}, {board.Snapshot{At: noon, Err: failed.Err}},
		{snapshot()}, {"end"}, {failed}, {"/", "w"}, {"enter", "enter"}, {"end"}, {"?"}, {"end"},
	} {
		m, _ = apply(t, m, msgs...)
		// The width affects each line's content, and the height which lines are shown.
		for width := 1; width < 130; width += 3 {
			m, _ = apply(t, m, size(width, 12))
		}
		for height := 1; height < 30; height++ {
			m, _ = apply(t, m, size(1, height), size(70, height))
		}
	}
}

func TestSelectionFollowsItsLock(t *testing.T) {
	m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 24), snapshot())
	if m.key != "invoice:42" {
		t.Errorf("at first, %q is selected", m.key)
	}
	reordered := snapshot()
	reordered.Locks[0], reordered.Locks[2] = reordered.Locks[2], reordered.Locks[0]
	if m, _ := apply(t, m, reordered); m.key != "price-list" {
		t.Errorf("before any key press, %q is selected, not the busiest", m.key)
	}
	m, _ = apply(t, m, "down", "j", "k", "up", "up", "down")
	if m.key != "left" {
		t.Errorf("after moving, %q is selected", m.key)
	}
	reordered.Locks[1], reordered.Locks[4] = reordered.Locks[4], reordered.Locks[1]
	m, _ = apply(t, m, reordered)
	if m.key != "left" || m.selected != 4 {
		t.Errorf("the selection is %q in row %d; it did not follow its lock", m.key, m.selected)
	}
	reordered.Locks = reordered.Locks[:4]
	m, _ = apply(t, m, reordered)
	if m.key != reordered.Locks[3].Key {
		t.Errorf("when its lock is gone, %q is selected, not the last", m.key)
	}
	m, _ = apply(t, m, board.Snapshot{At: noon, Found: noon}, "down", "enter", snapshot())
	if m.key != "invoice:42" || m.page != listPage {
		t.Errorf("after an empty snapshot, %q is selected", m.key)
	}
	m, _ = apply(t, m, "G", "g", reordered)
	if m.key != "price-list" {
		t.Errorf("after g, %q is selected, not the busiest", m.key)
	}
}

func TestFilter(t *testing.T) {
	m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 24), snapshot())
	m, _ = apply(t, m, "/", "a", "backspace", "q", "?", "ctrl+u", "4", "2")
	if m.filter != "42" || len(m.locks()) != 1 || m.page != listPage {
		t.Errorf("filter %q matches %d locks", m.filter, len(m.locks()))
	}
	m, _ = apply(t, m, tea.PasteMsg{Content: "\x1b[2J\n"}, "enter", "esc")
	if m.filter != "" || m.filtering {
		t.Errorf("after esc the filter is %q", m.filter)
	}
	m, _ = apply(t, m, "/", tea.PasteMsg{Content: "api\x1b\n-1"}, "enter")
	if m.filter != "api-1" || m.key != "price-list" {
		t.Errorf("filter %q, selected %q", m.filter, m.key)
	}
	if m, _ := apply(t, m, "/", "ctrl+u", "w", "0"); m.key != "invoice:42" {
		t.Errorf("filter %q, a waiter, selects %q", m.filter, m.key)
	}
	if m, _ := apply(t, m, "/", "ctrl+u", tea.PasteMsg{Content: "inv*:4?"}); m.key != "invoice:42" {
		t.Errorf("filter %q, a pattern, selects %q", m.filter, m.key)
	}
	if m, _ = apply(t, m, "/", "esc"); m.filter != "" || m.filtering {
		t.Errorf("after esc while typing the filter is %q", m.filter)
	}
}

func TestOpenLock(t *testing.T) {
	status := snapshot().Locks[0].Status
	m, cmd := apply(t, newModel(status, nil), size(80, 24), snapshot(), "enter")
	if m.page != lockPage || cmd == nil || !strings.Contains(screen(m), "web-1/4711") {
		t.Fatalf("enter opens no lock:\n%s", screen(m))
	}
	result := cmd()
	m, cmd = apply(t, m, result)
	if m.open == nil || !reflect.DeepEqual(m.open.status, status) || cmd == nil {
		t.Fatal("the result is not shown, or no further poll is scheduled")
	}
	m, cmd = apply(t, m, tick{m.generation})
	if cmd == nil {
		t.Error("a tick does not trigger a poll")
	}
	m, _ = apply(t, m, "?", result, "?", "esc")
	if m.page != listPage {
		t.Errorf("esc leaves page %v", m.page)
	}
	if _, cmd = apply(t, m, result); cmd != nil {
		t.Error("a stale result schedules another poll")
	}
	if _, cmd = apply(t, m, tick{1}); cmd != nil {
		t.Error("a stale tick triggers a poll")
	}
	m.inspect = func(string) (warlock.Status, error) { return warlock.Status{}, errors.New("down") }
	m, cmd = apply(t, m, "enter")
	m, cmd = apply(t, m, cmd())
	if cmd == nil || !strings.Contains(screen(m), "down") {
		t.Errorf("an error is not shown, or stops the polling:\n%s", screen(m))
	}
}

func TestQuit(t *testing.T) {
	m, _ := apply(t, newModel(warlock.Status{}, nil), size(80, 24), snapshot())
	filtering, _ := apply(t, m, "/")
	lock, _ := apply(t, m, "enter")
	for name, c := range map[string]struct {
		m   model
		key string
	}{
		"q": {m, "q"}, "ctrl+c": {m, "ctrl+c"},
		"q in a lock": {lock, "q"}, "ctrl+c in the filter": {filtering, "ctrl+c"},
	} {
		_, cmd := apply(t, c.m, c.key)
		if cmd == nil || cmd() != (tea.QuitMsg{}) {
			t.Errorf("%s does not quit", name)
		}
	}
	if _, cmd := apply(t, m, "ctrl+z"); cmd == nil || cmd() != (tea.SuspendMsg{}) {
		t.Error("ctrl+z does not suspend")
	}
}

func TestLongOwnerDoesNotWidenTheList(t *testing.T) {
	owner := strings.Repeat("語", 40) + "middle" + strings.Repeat("語", 40)
	l := writer("k", owner, time.Second)
	l.MoreHolders = 2
	m := model{width: 400, filter: "middle", snapshot: board.Snapshot{Locks: []board.Lock{l}}}
	row := m.list(1)[0].text
	if ansi.StringWidth(row) > 135 || !strings.Contains(row, "語 +2") {
		t.Errorf("the row is %q", row)
	}
}
