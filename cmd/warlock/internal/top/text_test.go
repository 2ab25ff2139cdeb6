package top

import (
	"errors"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/charmbracelet/x/ansi"

	"github.com/warlock-go/warlock"
)

func TestQuote(t *testing.T) {
	for text, want := range map[string]string{
		"invoice:42":         "invoice:42",
		"日本語":                "日本語",
		"é":                  "é",
		"a b":                "a b",
		"":                   `""`,
		" a":                 `" a"`,
		`"a"`:                `"\"a\""`,
		`a\b`:                `"a\\b"`,
		"a\x1b[31mb":         `"a\x1b[31mb"`,
		"a\x9b31mb":          `"a\x9b31mb"`,
		"a\u009b31mb":        `"a\u009b31mb"`,
		"a\nb":               `"a\nb"`,
		"a\u202eb":           `"a\u202eb"`, // right-to-left override
		"a\u200bb":           `"a\u200bb"`,
		"a\xffb":             `"a\xffb"`,
		"\ufffd":             `�`,
		"a\u00a0b":           `"a\u00a0b"`,
		"ESC]0;title\x07":    `"ESC]0;title\a"`,
		"\x1b]8;;http://x\a": `"\x1b]8;;http://x\a"`,
	} {
		if got := quote(text); got != want {
			t.Errorf("quote(%q) = %s, want %s", text, got, want)
		}
	}
	for _, part := range []string{"a", "語", "\x1b", "\xff"} {
		got := quote(strings.Repeat(part, 1<<20))
		if !strings.HasSuffix(got, ellipsis) || len(got) > 5*maxTextLen || !utf8.ValidString(got) {
			t.Errorf("many %q become %.20s of %d bytes", part, got, len(got))
		}
	}
}

func TestErrorText(t *testing.T) {
	err := errors.New("warlock: list \"\x1b[2J\":\n  bad \xff\u202e thing")
	if got, want := errorText(err), `list "\x1b[2J": bad �\u202e thing`; got != want {
		t.Errorf("errorText = %s, want %s", got, want)
	}
}

func TestFit(t *testing.T) {
	for _, c := range []struct {
		text  string
		width int
		right bool
		want  string
	}{
		{"abc", 5, false, "abc  "}, {"abc", 5, true, "  abc"}, {"abcdef", 5, false, "abcd…"},
		{"日本語", 6, false, "日本語"}, {"日本語", 5, false, "日本…"},
		{"日本語", 4, false, "日… "},
		{"abc", 0, false, ""}, {"abc", 1, false, "…"}, {"abc", -1, false, ""},
	} {
		if got := fit(c.text, c.width, c.right); got != c.want {
			t.Errorf("fit(%q, %d, %v) = %q, want %q", c.text, c.width, c.right, got, c.want)
		}
	}
}

func TestElideKeepsTheEnd(t *testing.T) {
	for _, c := range []struct {
		name  string
		width int
		want  string
	}{
		{"checkout-7d9f8b6c5-x2k4j/1", 26, "checkout-7d9f8b6c5-x2k4j/1"},
		{"checkout-7d9f8b6c5-x2k4j/1", 18, "checko…6c5-x2k4j/1"},
		{"日本語日本語", 8, "日…本語"}, {"日本語日本語", 6, "日…語"},
		{"abcdef", 3, "…ef"}, {"abcdef", 2, "a…"}, {"abcdef", 1, "…"}, {"abcdef", 0, ""},
	} {
		if got := elide(c.name, c.width); got != c.want {
			t.Errorf("elide(%q, %d) = %q, want %q", c.name, c.width, got, c.want)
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

func TestNames(t *testing.T) {
	for _, c := range []struct{ owner, id, want string }{
		{"web-3/4711", "x", "web-3/4711"}, {"", "018f-4c94", "018f"}, {"", "token", "token"},
		{"", "-x", "-x"}, {"", "\x1b[2J-x", `"\x1b[2J"`}, {"", "", `""`},
	} {
		if got := name(c.owner, c.id); got != c.want {
			t.Errorf("name(%q, %q) = %s, want %s", c.owner, c.id, got, c.want)
		}
	}
	s := warlock.Status{Holders: []warlock.Holder{{Owner: "a"}, {Owner: "b"}}, MoreHolders: 3}
	if got := holders(s); got != "a +4" {
		t.Errorf("holders: %s", got)
	}
	for want, s := range map[string]warlock.Status{
		"3 of 5 permits held": {Holders: s.Holders, MoreHolders: 1, Limit: 5},
		"5 permits held":      {Holders: s.Holders, MoreHolders: 3},
		"1 permit held":       {Holders: s.Holders[:1]},
	} {
		s.Mode = warlock.ModePermit
		if got := Permits(s); got != want {
			t.Errorf("%d holders, limit %d: %s, want %s",
				len(s.Holders)+s.MoreHolders, s.Limit, got, want)
		}
	}
	if got := lease(warlock.Holder{Remaining: -1}); got != "no expiry" {
		t.Errorf("a lease without expiry: %s", got)
	}
}
