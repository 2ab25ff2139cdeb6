package safe

import (
	"errors"
	"testing"
)

func TestName(t *testing.T) {
	for name, want := range map[string]string{
		"a b":          "a b",
		"日本語":          "日本語",
		"日本語日本語日本語":    "日本語日本語日本…",
		"":             `""`,
		" a":           `" a"`,
		`"a"`:          `"\"a\""`,
		`a\b`:          `"a\\b"`,
		"a\x1b[31mb":   `"a\x1b[31mb"`,
		"a\x9b31mb":    `"a\x9b31mb"`,
		"a\u009b31mb":  `"a\u009b31mb"`,
		"a\nb":         `"a\nb"`,
		"a\u202eb":     `"a\u202eb"`, // right-to-left override
		"a\u200bb":     `"a\u200bb"`,
		"a\u00a0b":     `"a\u00a0b"`,
		"\xff\\\"$`!'": `"\xff\x5c\x22\x24\x60\x21\x27"`,
	} {
		if got := Name(name, 8, `\`); got != want {
			t.Errorf("Name(%q) = %s, want %s", name, got, want)
		}
	}
}

func TestError(t *testing.T) {
	err := errors.New("warlock: list \"\x1b[2J\":\n  bad \xff\u202e thing")
	if got, want := Error(err, 100), `list "\x1b[2J": bad �\u202e thing`; got != want {
		t.Errorf("Error = %s, want %s", got, want)
	}
}
