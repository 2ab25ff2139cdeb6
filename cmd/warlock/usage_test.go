package main

import (
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestUsageErrors(t *testing.T) {
	longOwner := "run --owner " + strings.Repeat("x", 256) + " k -- true"
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for line, says := range map[string]string{
			"--log":             "no command",
			"nonsense":          `unknown command "nonsense" for "warlock" (see warlock --help)`,
			"list":              `unknown command "list" for "warlock"; did you mean: ls (see`,
			"--nonsense":        "--nonsense: … (see warlock --help)",
			"show":              "show takes a KEY",
			"release a b c":     "release takes a KEY and an ID, but got 3 arguments",
			"show --key=k":      "--key is the TLS private key",
			"--tls show k":      "unknown flag: --tls: …rediss://",
			"show k --nonsense": "--nonsense (see warlock show --help)",
			"wait k --wait -1s": "--wait -1s",
			"ls --sni db":       "--sni requires TLS: use a rediss:// URL",

			"ls --redis http://h":     "redis://",
			"top":                     `top needs a terminal: use "warlock ls", or --json`,
			"top --json --every 0.01": "--every 10ms is too short",

			"run k true":                          "no --",
			"run -- true":                         "no key",
			"run k --":                            "no command",
			"run --key k -- true":                 "--key is the TLS private key",
			"--try run k -- true":                 "unknown flag: --try: …after its name",
			"run -n k true":                       "use --try", // these four are flags of flock(1)
			"run -o k true":                       "use --release-on-exit",
			"run -w 5 k -- true":                  "use --wait",
			"run k -c true":                       "-- sh -c 'COMMAND'",
			"run --ttl 5x k -- true":              "such as 30s",
			"run --ttl 0 k -- true":               "--ttl 0s: must be from 10ms to 365d",
			"run --min-hold 9000h k -- true":      "--min-hold 9000h0m0s: must be from 1ms to 365d",
			"run --min-hold 500us k -- true":      "--min-hold 500µs: must be from 1ms to 365d",
			"run --kill-after -1 k -- true":       "--kill-after -1s",
			"run --try --wait 1s k -- true":       "--try cannot be combined with --wait",
			longOwner:                             "--owner",
			"run --max 0":                         "use a whole number from 1",
			"run --max 5 --shared k -- true":      "--max cannot be combined with --shared",
			"run --max 5 --min-hold 5s k -- true": "--max cannot be combined with --min-hold",
		} {
			begin(t, s, line).wait(exitUsage).reports("…" + says + "…")
		}
		// The message must not blame the URL, which has a password.
		begin(t, s, "--json --redis redis://:pw@db ls").wait(exitUsage).reports(
			"unknown flag: --json: a command's flags go after its name (see warlock --help)")
		begin(t, s, "show", "").wait(exitUsage).reports("…key…")
		begin(t, s, "run", "", "--", "true").wait(exitUsage).reports("…key…")
		begin(t, s, "wait k --user jane").wait(0).reports("the user name is ignored without…")
	})
}

func TestParseDuration(t *testing.T) {
	const s, m, h = time.Second, time.Minute, time.Hour
	for text, want := range map[string]time.Duration{
		"0": 0, "500ms": s / 2, "1h30m": 90 * m, "-1s": -s,
		"30": 30 * s, "0.5": s / 2, ".5": s / 2, "-3": -3 * s,
		"5min": 5 * m, "1h30min": 90 * m, "1min30s": 90 * s,
		"2d": 48 * h, "1.5d": 36 * h, "1d12h": 36 * h,
	} {
		if got, err := parseDuration(text); got != want || err != nil {
			t.Errorf("%q: %v, %v; want %v", text, got, err, want)
		}
	}
	for _, text := range []string{
		"", "d", "1m30", "1,5s", "1e3", "1.2.3", "5M", "5mins", "2ds", "1h2d",
		"106752d", "9223372037", // too long
	} {
		if got, err := parseDuration(text); err == nil {
			t.Errorf("%q was accepted as %v", text, got)
		}
	}
}
