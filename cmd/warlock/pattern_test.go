package main

import (
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

const hintStart = "KEY is taken literally: to list matching locks, use warlock ls "

func TestFreeKeyThatLooksLikeAPattern(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "lock:1", "web")
		const hint = hintStart + "'lock:*'"
		begin(t, s, "show lock:*").wait(0).wrote("lock:*: free\n"+redisLine, "warlock: "+hint+"\n")
		begin(t, s, "show lock:* --json").wait(0).wrote(
			`{"key":"lock:*","mode":"free",…}`+"\n", "warlock: "+hint+"\n")
		begin(t, s, "wait lock:*").wait(0).reports(hint)
		begin(t, s, "break lock:* --yes").wait(exitNo).reports("…nobody holds it in …/0; " + hint)
		begin(t, s, "release lock:* id").wait(exitNo).reports("…nobody holds it in …/0; " + hint)
		wantLock(t, s, "lock:1", 1, 0)
	})
}

func TestKeyInUseIsNotTakenForAPattern(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := hold(t, s, "lock:*", "web")
		begin(t, s, "show lock:*").wait(0).prints("lock:*: held…\n\nHOLDER…\nweb…\n" + redisLine)
		begin(t, s, "release lock:* id").wait(exitNo).reports("…with ID " + m.Lease().ID())
		c := begin(t, s, "wait lock:*")
		time.Sleep(time.Second)
		m.Unlock()
		c.wait(0).prints("")
		begin(t, s, "wait lock:http://[::1]/?a=1").wait(0).prints("")
	})
}

func TestPatternIsQuotedForAShell(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for key, want := range map[string]string{
			"k[12]?*":      `'k[12]?*'`,
			`größe $a "\*`: `'größe $a "\*'`,
			"it's*":        `'it'\''s*'`,
			"-k*":          `-- '-k*'`,
			"\x1b[2J\na*":  `$'\033[2J\012a*'`,
			"\xff'\\*":     `$'\377\047\134*'`,
			"\u202e*":      `$'\342\200\256*'`,
		} {
			begin(t, s, "wait --", key).wait(0).reports(hintStart + want)
		}
	})
}
