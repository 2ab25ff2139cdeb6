package protocol

import (
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// The ID of a request, of a waiter and of a holder is
//
// MAILBOX:NUMBER[FLAG][/LABEL]
//
// MAILBOX  the name of a mailbox, a UUID
// NUMBER   counts the IDs of the mailbox
// FLAG     m: the client may not publish. r: the holder may retain the lock
// LABEL    names the owner to people. That of a permit ends with %of and the limit
//
// What stands before the label is unique. The scripts know the flags, and take
// the label for data. Programs that set a key by SET key id NX PX ttl have
// other IDs.

const (
	// NoPublishFlag flags the IDs of a client that may not publish.
	NoPublishFlag = 'm'

	retains = "r" // flags the holders that are told of others who ask for the lock
	label   = "/" // begins the label
)

// NewID returns the ID of a mailbox with that number. mute says that the client
// may not publish. The label ends the ID.
func NewID(mailbox string, number uint64, mute bool, label string) string {
	text := append(make([]byte, 0, 96), mailbox...)
	text = strconv.AppendUint(append(text, ':'), number, 10)
	if mute {
		text = append(text, NoPublishFlag)
	}
	return string(append(text, label...))
}

// RetainingID returns id, which has not been used yet, as one of a holder that may
// keep the lock while no goroutine uses it.
func RetainingID(id string) string { return flagged(id, retains) }

// HandedOffID returns an ID that holds nothing, for a hold whose ID another hold has.
func HandedOffID(id string, fence int64) string {
	return flagged(id, "."+strconv.FormatInt(fence, 10))
}

// MinHoldID returns the ID under which a lock stays taken after the release of
// id. linger.lua makes the same.
func MinHoldID(id string) string {
	unique, _, _ := strings.Cut(id, label)
	if !isUnique(unique) { // another program's, to which a 0 may make a difference
		return id
	}
	return strings.Replace(id, ":", ":0", 1)
}

func flagged(id, flag string) string {
	unique, rest, labelled := strings.Cut(id, label)
	if !labelled {
		return unique + flag
	}
	return unique + flag + label + rest
}

// IsRetainingID reports whether Retaining returned id.
func IsRetainingID(id string) bool {
	unique, _, _ := strings.Cut(id, label)
	return strings.HasSuffix(unique, retains)
}

// MaxOwner is the longest owner, in bytes.
const MaxOwner = 64

// IsOwner reports whether owner can be the owner of a lock: it is not longer
// than MaxOwner, and has only ASCII characters that can be printed.
func IsOwner(owner string) bool {
	for _, c := range []byte(owner) {
		if c < ' ' || c > '~' {
			return false
		}
	}
	return len(owner) <= MaxOwner
}

// DefaultOwner returns the name of the host and the number of the process.
var DefaultOwner = sync.OnceValue(func() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	pid := "/" + strconv.Itoa(os.Getpid())
	host = strings.Map(func(r rune) rune {
		if r <= ' ' || r > '~' {
			return '-'
		}
		return r
	}, host)
	return host[:min(len(host), MaxOwner-len(pid))] + pid
})

// A label has no space, because spaces separate the parts of a notice. It has
// no colon, because the scripts of version 0.1.0 take all before the last colon
// for the mailbox.
var (
	escape   = strings.NewReplacer("%", "%25", " ", "%20", ":", "%3A")
	unescape = strings.NewReplacer("%25", "%", "%20", " ", "%3A", ":")
)

// Label returns how the IDs of an owner end.
func Label(owner string) string {
	if owner == "" {
		return ""
	}
	return label + escape.Replace(owner)
}

// of stands between the owner and the limit in the label of a permit. No escaped owner has it.
const of = "%of"

// PermitLabel returns the label of a permit, given that of its owner: it says how many IDs might
// hold one at once.
func PermitLabel(owner string, limit int) string {
	if owner == "" {
		owner = label
	}
	return owner + of + strconv.Itoa(limit)
}

// OwnerOf returns the owner that id names. It returns "" if it names none, or if
// this library has not made it.
func OwnerOf(id string) string {
	owner, _ := labelOf(id)
	return owner
}

// LimitOf returns how many IDs might hold a permit at once when id asked for one, or 0 if id
// does not say so.
func LimitOf(id string) int {
	_, limit := labelOf(id)
	return limit
}

func labelOf(id string) (owner string, limit int) {
	unique, rest, _ := strings.Cut(id, label)
	rest, digits, _ := strings.Cut(rest, of)
	owner = unescape.Replace(rest)
	if !isUnique(unique) || !IsOwner(owner) {
		return "", 0
	}
	limit, _ = strconv.Atoi(digits)
	return owner, max(limit, 0)
}

// IsData reports whether the value of a lock's key is no ID of a lock, as far as can be
// told: of what lasts, negative is for ever. Such a value may be a user's data, which
// belong in no error and no log.
func IsData(value string, lasts time.Duration) bool {
	return OwnerOf(value) == "" && (lasts < 0 || !IsOwner(value) || strings.ContainsAny(value, ` "{[<`))
}

// isUnique reports whether text is what stands before the label in an ID of this
// library.
func isUnique(text string) bool {
	const uuidLength = 36
	if len(text) < uuidLength+2 || text[uuidLength] != ':' {
		return false
	}
	for i, c := range []byte(text[:uuidLength]) {
		hyphen := i == 8 || i == 13 || i == 18 || i == 23
		hex := '0' <= c && c <= '9' || 'a' <= c && c <= 'f'
		if hyphen != (c == '-') || !hyphen && !hex {
			return false
		}
	}
	number := strings.TrimRight(text[uuidLength+1:], retains+string(NoPublishFlag))
	_, err := strconv.ParseUint(number, 10, 64)
	return err == nil
}

// sameClient reports whether two IDs name one mailbox.
func sameClient(id, other string) bool {
	mailbox, _, _ := strings.Cut(id, ":")
	return strings.HasPrefix(other, mailbox+":")
}
