package protocol

import (
	"errors"
	"fmt"
	"strings"
)

// A lock uses the key that the user gave and five companion keys, all in one hash
// slot. For example, the fence key is named like this:
//
//	invoice:42         warlock:{invoice:42}:fence
//	invoice:{42}:lock  invoice:{42}:lock:warlock:fence
//
//  1. A key without a hash tag becomes the hash tag of its companions.
//  2. A key with a hash tag becomes the prefix of its companions.
//  3. The two forms cannot collide: one ends in "}:fence", the other in
//     ":warlock:fence".
//  4. A key without a hash tag is unusable if it contains '}', which would end
//     its companions' tag early.
//
// A key's hash tag is the text between the first '{' and the next '}'. If that
// text is empty or missing, the whole key is hashed.

const (
	taggedSuffix   = ":warlock"
	untaggedPrefix = "warlock:{"
)

// companions lists the suffixes of the companion keys, in the order of lock.lua.
var companions = [keyCount - 1]string{":fence", ":queue", ":waiters", ":readers", ":deadlines"}

var suffixesLength = len(strings.Join(companions[:], ""))

const keyCount = 6 // the lock's key and its companions

// ErrBadKey means that a key or an ID cannot be used for a lock.
var ErrBadKey = errors.New("warlock: unusable key")

// maxKey is the longest key, in bytes. Each request repeats the key up to twelve times.
const maxKey = 128 << 10

// CheckSize returns an ErrBadKey if text is too long for a key. what says what it is.
func CheckSize(what, text string) error {
	if len(text) > maxKey {
		return fmt.Errorf("%w: the %s %s is longer than 128 KiB", ErrBadKey, what, Quote(text))
	}
	return nil
}

// keys returns the lock's key and its companions, in the order of lock.lua. The
// error wraps ErrBadKey.
func keys(key string) (names [keyCount]string, err error) {
	if key == "" {
		return names, fmt.Errorf("%w: the key is empty", ErrBadKey)
	}
	if err := CheckSize("key", key); err != nil {
		return names, err
	}
	if c := companionOf(key); c != "" {
		return names, fmt.Errorf("%w: the key %s has the name of another lock's %s: "+
			"choose another name", ErrBadKey, Quote(key), c[1:])
	}
	if key == EpochKey {
		return names, fmt.Errorf("%w: %s is reserved for the state of a quorum "+
			"server: choose another name", ErrBadKey, Quote(key))
	}
	before, after := untaggedPrefix, "}"
	switch {
	case hasTag(key):
		before, after = "", taggedSuffix
	case strings.Contains(key, "}"):
		return names, fmt.Errorf("%w: the braces in key %s do not form a hash tag: "+
			"put something between { and }, or remove them", ErrBadKey, Quote(key))
	}
	names[0] = key
	var all strings.Builder // one allocation for all names
	all.Grow(len(companions)*(len(before)+len(key)+len(after)) + suffixesLength)
	for i, suffix := range companions {
		start := all.Len()
		for _, part := range [...]string{before, key, after, suffix} {
			all.WriteString(part)
		}
		names[1+i] = all.String()[start:]
	}
	return names, nil
}

// companionOf returns key's suffix if key looks like a companion key, or "".
func companionOf(key string) string {
	for _, c := range companions {
		base, ok := strings.CutSuffix(key, c)
		wrapped := strings.HasPrefix(base, untaggedPrefix) && strings.HasSuffix(base, "}")
		if ok && (wrapped || strings.HasSuffix(base, taggedSuffix)) {
			return c
		}
	}
	return ""
}

// CompanionPatterns returns SCAN patterns for the fence and queue keys of the
// locks that match pattern. A held lock has a fence, unless another program holds
// it, and a lock with waiters has a queue.
func CompanionPatterns(pattern string) []string {
	return []string{untaggedPrefix + pattern + "}:[fq]*e", pattern + taggedSuffix + ":[fq]*e"}
}

// KeyOf returns the lock key for a fence or queue key, or "" for any other name.
func KeyOf(name string) (key string) {
	suffix := companionOf(name)
	if suffix != ":fence" && suffix != ":queue" {
		return ""
	}
	if key, ok := strings.CutSuffix(name, "}"+suffix); ok {
		return strings.TrimPrefix(key, untaggedPrefix)
	}
	key = strings.TrimSuffix(name, taggedSuffix+suffix)
	if hasTag(key) {
		return key
	}
	return ""
}

func hasTag(key string) bool { return tagOf(key) != key }

// tagOf returns the part of key that a cluster hashes: its hash tag, or all of it.
func tagOf(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if end := strings.Index(rest, "}"); end > 0 {
		return rest[:end]
	}
	return key
}

// Quote quotes key for a message, truncating it after 128 bytes.
func Quote(key string) string {
	const longest = 128
	if len(key) <= longest {
		return fmt.Sprintf("%q", key)
	}
	return fmt.Sprintf("%q... (%d bytes)", key[:longest], len(key))
}
