// Package safe formats untrusted text from Redis for display, so that it can
// neither control a terminal nor be mistaken for other text.
package safe

import (
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/warlock-go/warlock/cmd/warlock/internal/wrongtype"
)

// Name formats a key, owner or ID, truncated to limit characters. It uses Go
// quoting if the name could be misread or contains a character in special.
func Name(name string, limit int, special string) string {
	name, rest := cut(name, limit)
	switch {
	case !IsPrintable(name):
		quoted := strconv.Quote(name)
		name = `"` + shellEscapes.Replace(quoted[1:len(quoted)-1]) + `"`
	case name == "" || name[0] == '"' || strings.TrimSpace(name) != name ||
		strings.ContainsAny(name, special):
		name = strconv.Quote(name)
	}
	return name + rest
}

// shellEscapes rewrites what a shell would interpret, so that a binary name can be pasted into one.
var shellEscapes = strings.NewReplacer(
	`\\`, `\x5c`, `\"`, `\x22`, "$", `\x24`, "`", `\x60`, "!", `\x21`, "'", `\x27`)

// IsPrintable reports whether name is UTF-8 and has only printable characters.
func IsPrintable(name string) bool {
	isOdd := func(r rune) bool { return !strconv.IsPrint(r) }
	return utf8.ValidString(name) && !strings.ContainsFunc(name, isOdd)
}

// Error returns the text of err on one line, truncated to limit characters, with
// Go escapes for unprintable characters.
func Error(err error, limit int) string {
	text, _ := wrongtype.Explain(err)
	line := strings.Join(strings.Fields(text), " ")
	line, rest := cut(strings.TrimPrefix(line, "warlock: "), limit)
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

// cut returns the first limit characters of text, and an ellipsis if there are more.
func cut(text string, limit int) (first, rest string) {
	for i := range text {
		if limit--; limit < 0 {
			return text[:i], "…"
		}
	}
	return text, ""
}
