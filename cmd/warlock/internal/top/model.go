package top

import (
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	tea "charm.land/bubbletea/v2"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
)

type page int

const (
	listPage page = iota // the locks
	lockPage             // the holders and the queue of one lock
	helpPage
)

// A model is the Bubble Tea state of the UI.
type model struct {
	inspect func(key string) (warlock.Status, error)
	every   time.Duration // pause between polls of the open lock
	redis   string        // server and database to display
	pattern string        // Redis glob pattern, or "" for all locks

	width, height int       // terminal size, or 0 if not yet known
	now           time.Time // as of the latest clock message

	snapshot  board.Snapshot // latest snapshot; At is zero until the first arrives
	filter    string         // text to find in keys, holders and waiters
	locks     []board.Lock   // those of snapshot that match filter
	filtering bool           // whether the filter is being typed
	key       string         // key of the selected or open lock, or ""
	selected  int            // index of the selected lock in the filtered list
	moved     bool           // whether the user selected it; if not, the first is selected
	first     int            // index of the first visible lock
	page      page
	back      page // page to return to from help

	generation int         // incremented when a lock is opened or closed, to detect stale messages
	open       *pollResult // latest result for the open lock, or nil
	scroll     int         // first visible line of lockPage or helpPage
}

// A pollResult is the result of polling the open lock.
type pollResult struct {
	generation int
	status     warlock.Status // last status read successfully
	read       time.Time      // when status was read, or zero if never
	err        error          // error from this poll
}

// A tick triggers the next poll of the open lock.
type tick struct{ generation int }

// A clock message brings the time every second, so that stale values age while Redis hangs.
type clock time.Time

func nextClock() tea.Cmd {
	return tea.Tick(time.Second, func(now time.Time) tea.Msg { return clock(now) })
}

// Init implements tea.Model.
func (m model) Init() tea.Cmd { return nextClock() }

// Update implements tea.Model.
func (m model) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	var cmd tea.Cmd
	switch msg := msg.(type) {
	case tea.WindowSizeMsg:
		m.width, m.height = msg.Width, msg.Height
	case board.Snapshot:
		m.snapshot = msg
	case clock:
		m.now = time.Time(msg)
		cmd = nextClock()
	case pollResult:
		if m.page == listPage || msg.generation != m.generation {
			return m, nil
		}
		if msg.err != nil && m.open != nil {
			msg.status, msg.read = m.open.status, m.open.read
		}
		m.open = &msg
		cmd = tea.Tick(m.every, func(time.Time) tea.Msg { return tick{msg.generation} })
	case tick:
		if msg.generation == m.generation {
			cmd = m.poll()
		}
	case tea.PasteMsg:
		if m.filtering {
			m = m.typed(msg.Content)
		}
	case tea.KeyPressMsg:
		m, cmd = m.press(msg)
	}
	m.locks = search(m.snapshot.Locks, m.filter)
	return m.normalized(), cmd
}

// poll returns a command that polls the open lock.
func (m model) poll() tea.Cmd {
	key, opened := m.key, m.generation
	return func() tea.Msg {
		status, err := m.inspect(key)
		if err != nil {
			return pollResult{generation: opened, err: err}
		}
		return pollResult{opened, status, time.Now(), nil}
	}
}

// press handles a key press.
func (m model) press(msg tea.KeyPressMsg) (model, tea.Cmd) {
	if m.filtering && msg.String() != "ctrl+c" {
		return m.edit(msg), nil
	}
	switch msg.String() {
	case "q", "ctrl+c":
		return m, tea.Quit
	case "ctrl+z":
		return m, tea.Suspend
	case "?":
		if m.page != helpPage {
			m.page, m.back, m.scroll = helpPage, m.page, 0
			return m, nil
		}
		m.page, m.scroll = m.back, 0
	case "esc", "backspace", "left", "h":
		return m.goBack(msg.String()), nil
	case "enter", "right", "l":
		if m.page == listPage && m.key != "" {
			m.page, m.scroll, m.open, m.moved = lockPage, 0, nil, true
			m.generation++
			return m, m.poll()
		}
	case "/":
		m.filtering = m.page == listPage
	default:
		return m.move(msg.String()), nil
	}
	return m, nil
}

// goBack leaves the current page or clears the filter.
func (m model) goBack(key string) model {
	switch m.page {
	case helpPage:
		m.page, m.scroll = m.back, 0
	case lockPage:
		m.page, m.generation = listPage, m.generation+1
	case listPage:
		if key == "esc" {
			m.filter = ""
		}
	}
	return m
}

// edit handles a key press while the filter is being typed.
func (m model) edit(msg tea.KeyPressMsg) model {
	switch msg.String() {
	case "esc":
		m.filter, m.filtering = "", false
	case "enter":
		m.filtering = false
	case "backspace", "ctrl+h":
		_, last := utf8.DecodeLastRuneInString(m.filter)
		m.filter = m.filter[:len(m.filter)-last]
	case "ctrl+u":
		m.filter = ""
	case "up", "down", "pgup", "pgdown":
		return m.move(msg.String())
	default:
		return m.typed(msg.Text)
	}
	return m
}

// typed adds text to the filter, and selects the best match.
func (m model) typed(text string) model {
	m.filter += printable(text)
	m.moved = m.moved && text == ""
	return m
}

// printable removes unprintable characters from text.
func printable(text string) string {
	return strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !strconv.IsPrint(r) {
			return -1
		}
		return r
	}, text)
}

// move handles a key that moves the selection or scrolls.
func (m model) move(key string) model {
	by := map[string]int{
		"down": 1, "j": 1, "up": -1, "k": -1,
		"pgdown": m.contentHeight(), "space": m.contentHeight(), "ctrl+f": m.contentHeight(),
		"pgup": -m.contentHeight(), "ctrl+b": -m.contentHeight(),
		"end": maxLines, "G": maxLines, "home": -maxLines, "g": -maxLines,
	}[key]
	if m.page != listPage {
		m.scroll += by
		return m
	}
	if len(m.locks) > 0 {
		at := m.selectedIndex(m.locks) + by
		m.key = m.locks[max(0, min(at, len(m.locks)-1))].Key
		m.moved = by != -maxLines && (m.moved || by != 0)
	}
	return m
}

// maxLines exceeds the length of any list or page.
const maxLines = 1 << 20

// selectedIndex returns the index of the selected lock in locks, or 0 if it is absent.
func (m model) selectedIndex(locks []board.Lock) int {
	return max(0, slices.IndexFunc(locks, func(l board.Lock) bool { return l.Key == m.key }))
}

// normalized returns m with a valid, visible selection and scroll position. On
// lockPage the open lock stays selected, even once it is free.
func (m model) normalized() model {
	room := m.contentHeight()
	if m.page != listPage {
		lines := len(m.body())
		m.scroll = max(0, min(m.scroll, lines-room))
		return m
	}
	locks := m.locks
	if len(locks) == 0 {
		m.key, m.first, m.moved = "", 0, false
		return m
	}
	at := 0
	if m.moved {
		at = slices.IndexFunc(locks, func(l board.Lock) bool { return l.Key == m.key })
	}
	if at < 0 { // the lock is gone: select the one that took its row
		at = max(0, min(m.selected, len(locks)-1))
	}
	m.key, m.selected = locks[at].Key, at
	m.first = max(0, min(m.first, at, len(locks)-room))
	m.first = max(m.first, at-room+1)
	return m
}
