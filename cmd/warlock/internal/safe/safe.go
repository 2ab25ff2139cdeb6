// Package safe writes texts from Redis for people. A stranger may have chosen such a
// text: it must neither steer a terminal nor look like another text.
package safe

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Name returns a key, an owner or an ID, cut after most characters. It is quoted as
// in Go if a reader could mistake it, or if it has one of the characters in special.
func Name(name string, most int, special string) string {
	name, rest := cut(name, most)
	odd := func(r rune) bool { return !strconv.IsPrint(r) || strings.ContainsRune(special, r) }
	if name == "" || name[0] == '"' || strings.TrimSpace(name) != name ||
		!utf8.ValidString(name) || strings.ContainsFunc(name, odd) {
		name = strconv.Quote(name)
	}
	return name + rest
}

// Error returns the text of err in one line, cut after most characters. Characters
// that are not printable are escaped as in Go.
func Error(err error, most int) string {
	line := strings.Join(strings.Fields(err.Error()), " ")
	line, rest := cut(strings.TrimPrefix(line, "warlock: "), most)
	var b strings.Builder
	for _, r := range line {
		if strconv.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String() + rest
}

// cut returns the first characters of text, and an ellipsis if there are more.
func cut(text string, most int) (first, rest string) {
	for i := range text {
		if most--; most < 0 {
			return text[:i], "…"
		}
	}
	return text, ""
}
