package main

import (
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/safe"
	"github.com/warlock-go/warlock/cmd/warlock/internal/span"
)

// plain returns text from Redis for a terminal: as it is, or in quotes if it has
// characters that are not printable, or a space.
func plain(text string) string { return safe.Name(text, len(text), ` "\`) }

// who returns whom an ID names, or the ID.
func who(owner, id string) string {
	if owner != "" {
		return plain(owner)
	}
	const most = 48
	if len(id) > most {
		return plain(id[:most]) + "..."
	}
	return plain(id)
}

// holderText describes a holder.
func holderText(h warlock.Holder) string {
	return who(h.Owner, h.ID) + ", whose lease " + left(h.Remaining)
}

// left says what is left of a lease. The holder may renew it.
func left(d time.Duration) string {
	if d < 0 {
		return "never ends"
	}
	return "has " + lasts(d) + " left"
}

// lasts returns how long a lease lives, for a table: no longer than it does.
func lasts(d time.Duration) string {
	if d < 0 {
		return span.Endless
	}
	return span.Text(d.Truncate(time.Second / 10))
}
