package serve

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/cmd/warlock/internal/safe"
	"github.com/warlock-go/warlock/cmd/warlock/internal/span"
)

const (
	maxTextLen  = 200     // characters shown of a key
	maxNameLen  = 1024    // characters shown of an owner or ID; only a foreign ID is longer
	maxErrorLen = 600     // characters shown of an error
	maxRefBytes = 4 << 10 // bytes in a key or ID that a page can send back
	maxLocks    = 5000    // locks in the list
	maxRows     = 200     // holders, and waiters, listed on a lock's page
	maxNames    = 10_000  // searchable holders and waiters, busiest locks first
)

// A listView is the data for the list page. Durations are preformatted.
type listView struct {
	At    int64     `json:"at"` // when Locks were read, in Unix ms, or 0 if never
	Locks []lockRow `json:"locks"`
	More  int       `json:"more"`            // number of locks omitted
	Error string    `json:"error,omitempty"` // error from the latest poll
	Old   bool      `json:"old,omitempty"`   // the poll failed, so Locks are stale

	Searched int `json:"searched,omitempty"` // keys scanned, until the first scan completes
	Unnamed  int `json:"unnamed,omitempty"`  // holders and waiters missing from Names
}

type lockRow struct {
	Ref     string `json:"ref"` // URL-encoded key, or "" if it is too long
	Key     string `json:"key"`
	Mode    string `json:"mode"`
	Holder  string `json:"holder"`  // empty if the lock is free
	Holders int    `json:"holders"` // number of holders
	Limit   int    `json:"limit"`   // semaphore limit, or 0 if none or unknown
	Held    string `json:"held"`
	Lease   string `json:"lease"`
	Waiting int    `json:"waiting"`
	Longest string `json:"longest"`         // longest wait, or "" if no waiter is listed
	HeldFor int64  `json:"heldFor"`         // Held in ms, for sorting
	Names   string `json:"names,omitempty"` // holders and waiters, for searching

	First string `json:"first,omitempty"` // Holder without "and N more"
	State string `json:"state,omitempty"` // the first holder's holderRow.State
}

// A lockView is the data for a lock's page.
type lockView struct {
	At          int64       `json:"at"` // when the lock was read, in Unix ms, or 0 if never
	Key         string      `json:"key"`
	Mode        string      `json:"mode"`
	Limit       int         `json:"limit"` // see lockRow.Limit
	Fence       string      `json:"fence"` // empty if unknown
	Holders     []holderRow `json:"holders"`
	MoreHolders int         `json:"moreHolders"` // number of holders omitted
	Waiting     []waiterRow `json:"waiting"`
	MoreWaiting int         `json:"moreWaiting"`     // number of waiters omitted
	Error       string      `json:"error,omitempty"` // error from the latest poll
	Old         bool        `json:"old,omitempty"`   // the poll failed, so the data is stale
}

type holderRow struct {
	Ref   string `json:"ref"` // URL-encoded ID for /break, or "" if too long or withheld
	ID    string `json:"id"`
	Owner string `json:"owner"`
	Held  string `json:"held"`
	Lease string `json:"lease"`
	State string `json:"state,omitempty"` // from stateNames; if set, Held is empty
}

// stateNames names the states of holders that are not running.
var stateNames = map[holder.State]string{holder.Finished: "finished", holder.Data: "data"}

type waiterRow struct {
	ID    string `json:"id"`
	Owner string `json:"owner"`
	Mode  string `json:"mode"`
	For   string `json:"for"`
}

// newListView converts a snapshot. Durations are as of s.Found.
func newListView(s board.Snapshot) listView {
	view := listView{
		At: s.Found.UnixMilli(), Locks: make([]lockRow, len(s.Locks)), More: s.More,
		Error: errorText(s.Err), Old: !s.Found.Equal(s.At), Searched: s.Searched,
	}
	if s.Found.IsZero() {
		view.At = 0
	}
	left := maxNames
	for i, l := range s.Locks {
		view.Locks[i] = newLockRow(l, s.Found)
		view.Locks[i].Names = names(l.Status, &left)
		view.Unnamed += l.MoreHolders + l.MoreWaiting
	}
	view.Unnamed += max(-left, 0)
	return view
}

// names returns the IDs and owners of s's holders and waiters. It decrements *left
// for each, and omits them once that budget is spent.
func names(s warlock.Status, left *int) string {
	var b strings.Builder
	add := func(id, owner string) {
		if *left--; *left < 0 {
			return
		}
		b.WriteString(nameText(id) + " ")
		if !strings.Contains(id, owner) { // an ID embeds its owner, but not always verbatim
			b.WriteString(nameText(owner) + " ")
		}
	}
	for _, h := range s.Holders {
		if holder.StateOf(h) != holder.Data {
			add(h.ID, h.Owner)
		}
	}
	for _, w := range s.Waiting {
		add(w.ID, w.Owner)
	}
	return b.String()
}

func newLockRow(l board.Lock, now time.Time) lockRow {
	row := lockRow{
		Ref: ref(l.Key), Key: text(l.Key), Mode: l.Mode.String(), Limit: l.Limit,
		Holders: len(l.Holders) + l.MoreHolders, Waiting: l.Waiters(),
	}
	if len(l.Holders) > 0 {
		first := newHolderRow(l.Holders[0], now.Sub(l.Since))
		row.Holder, row.First, row.State = first.Owner, first.Owner, first.State
		if more := row.Holders - 1; more > 0 {
			row.Holder += fmt.Sprintf(" and %d more", more)
		}
		row.Held, row.Lease = first.Held, first.Lease
		if row.Held != "" {
			row.HeldFor = now.Sub(l.Since).Milliseconds()
		}
	}
	if len(l.Waiting) > 0 {
		row.Longest = span.Text(l.LongestWait())
	}
	return row
}

// newHolderRow returns the row for a holder first seen the given time ago.
func newHolderRow(h warlock.Holder, seen time.Duration) holderRow {
	state := holder.StateOf(h)
	row := holderRow{
		Ref: ref(h.ID), ID: nameText(h.ID), Owner: holder.Label(h, owner(h.ID, h.Owner)),
		Lease: lease(h.Remaining), State: stateNames[state],
	}
	switch state {
	case holder.Running:
		row.Held = span.Text(seen)
	case holder.Finished:
		row.Lease = "ends in " + row.Lease
	case holder.Data:
		row.ID = ""
	}
	return row
}

// newLockView converts a status. It sorts holders by the first-seen times in since,
// because Redis orders them by expiry, which changes at each renewal.
func newLockView(s warlock.Status, since map[string]time.Time, now time.Time) lockView {
	view := lockView{At: now.UnixMilli(), Key: text(s.Key), Mode: s.Mode.String(), Limit: s.Limit}
	if s.Fence != 0 {
		view.Fence = strconv.FormatInt(s.Fence, 10)
	}
	inOrder := slices.SortedFunc(slices.Values(s.Holders), func(a, b warlock.Holder) int {
		return cmp.Or(holder.Compare(a, b), since[a.ID].Compare(since[b.ID]),
			cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.ID, b.ID))
	})
	holders, more := firstRows(inOrder)
	view.MoreHolders = s.MoreHolders + more
	for _, h := range holders {
		view.Holders = append(view.Holders, newHolderRow(h, now.Sub(since[h.ID])))
	}
	waiting, more := firstRows(s.Waiting)
	view.MoreWaiting = s.MoreWaiting + more
	for _, w := range waiting {
		view.Waiting = append(view.Waiting, waiterRow{
			ID: nameText(w.ID), Owner: owner(w.ID, w.Owner), Mode: w.Mode.String(),
			For: span.Text(w.For),
		})
	}
	return view
}

// firstRows returns the rows to show and the number omitted.
func firstRows[T any](rows []T) (first []T, more int) {
	n := min(len(rows), maxRows)
	return rows[:n], len(rows) - n
}

// ref URL-encodes s, which may contain any bytes. It returns "" if s is too long.
func ref(s string) string {
	if len(s) > maxRefBytes {
		return ""
	}
	return url.QueryEscape(s)
}

// text formats s for display. It uses Go quoting if s contains unprintable
// characters or ones that change the text direction.
func text(s string) string { return safe.Name(s, maxTextLen, "") }

// nameText is like text for an owner or ID.
func nameText(s string) string { return safe.Name(s, maxNameLen, "") }

// owner returns the display name of a holder or waiter: its owner, or else its ID.
func owner(id, owner string) string {
	if owner == "" {
		return "ID " + nameText(id)
	}
	return nameText(owner)
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return safe.Error(err, maxErrorLen)
}

// lease formats the time left on a lease.
func lease(d time.Duration) string {
	if d < 0 {
		return span.NoExpiry
	}
	return span.Text(d)
}
