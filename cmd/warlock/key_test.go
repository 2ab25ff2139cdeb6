package main

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// listed returns the key of the only lock, as ls prints it.
func listed(t *testing.T, s *redistest.Server) string {
	t.Helper()
	_, row, _ := strings.Cut(begin(t, s, "ls").wait(0).stdout.String(), "\n")
	key, _, _ := strings.Cut(row, "  write  ")
	return strings.TrimSpace(key)
}

// pasted returns the argument that a shell makes of word.
func pasted(t *testing.T, word string) string {
	t.Helper()
	sh, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("there is no sh in PATH")
	}
	arg, err := exec.Command(sh, "-c", "printf %s "+word).Output()
	if err != nil {
		t.Errorf("sh cannot read %s: %v", word, err)
	}
	return string(arg)
}

func TestListedKeyIsAccepted(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, key := range []string{
			"k", "k\xff", "k\x00\n", "a\u200cb", "a b", `"a"`, `a\b`, `k\xff`, `"k\xff"`,
			"\xff\\n\"'$a`:`!",
		} {
			hold(t, s, key, "web")
			printed := listed(t, s)
			s.Do("DEL", key)
			for _, arg := range []string{printed, pasted(t, printed)} {
				id := hold(t, s, key, "web").Lease().ID()
				out := begin(t, s, "show", arg).wait(0).stdout.String()
				if !strings.HasPrefix(out, printed+": held") {
					t.Errorf("show %s prints %s", arg, out)
				}
				begin(t, s, "wait --wait 1s", arg).wait(exitTimeout)
				begin(t, s, "release", arg, "another").wait(exitNo).reports("…held by web…")
				begin(t, s, "release", arg, id).wait(0).prints("")
				wantLock(t, s, key, 0, 0)
			}
			hold(t, s, key, "web")
			begin(t, s, "break --yes --quoted", printed).wait(0).prints(
				printed + ": taken from web\n")
			wantLock(t, s, key, 0, 0)
		}
	})
}

// A key that looks like the listed form of another is still a key.
func TestKeyThatLooksQuoted(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, key := range []string{`"k\xff"`, `k\xff`, `"a b"`, `"a"`, `C:\tmp`, `"`} {
			begin(t, s, "release", key, hold(t, s, key, "web").Lease().ID()).wait(0)
			hold(t, s, key, "web")
			begin(t, s, "break --yes", key).wait(0).prints("…: taken from web\n")
		}
		hold(t, s, "a", "web") // ls prints it without quotes
		begin(t, s, `show "a"`).wait(0).prints(`"\"a\"": free…` + "\n" + redisLine)
	})
}

// A script may mean the literal key, and find it free.
func TestBreakDoesNotGuessTheKey(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k\xff", "web")
		for _, arg := range []string{`k\xff`, `"k\xff"`} {
			begin(t, s, "break --yes", arg).wait(exitNo).reports(
				`…nobody holds it in …; to break the lock that ls lists, use --quoted '"k\xff"'`)
		}
		for _, arg := range []string{`k\xff`, `"k\xff`, "\"k\xff\"", "a b"} {
			begin(t, s, "break --yes --quoted", arg).wait(exitUsage).reports("…single quotes…")
		}
		wantLock(t, s, "k\xff", 1, 0)
	})
}

func TestKeyWithTwoMeanings(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const (
			literal = `k\xff`
			binary  = "k\xff"
			advice  = `KEY fits two locks: use --quoted '"k\\xff"' or --quoted '"k\xff"'`
		)
		take := func(key, id string) { s.Do("SET", key, id, "PX", time.Second.Milliseconds()) }
		take(literal, "1")
		take(binary, "1")
		begin(t, s, "show --json", literal).wait(0).wrote(
			`{"key":"k\\xff",…`+"\n", "warlock: "+advice+"\n")
		begin(t, s, "break --yes", literal).wait(exitUsage).reports(advice)
		begin(t, s, "release", literal, "1").wait(exitUsage).reports(advice)

		// The ID or the flag tells them apart.
		take(binary, "2")
		for _, c := range []struct{ line, freed, id, kept string }{
			{`release k\xff 1`, literal, "1", binary},
			{`release k\xff 2`, binary, "2", literal},
			{`break --yes --quoted "k\\xff"`, literal, "1", binary},
			{`break --yes --quoted "k\xff"`, binary, "2", literal},
		} {
			begin(t, s, c.line).wait(0)
			wantLock(t, s, c.freed, 0, 0)
			wantLock(t, s, c.kept, 1, 0)
			take(c.freed, c.id)
		}
	})
}

// An error for the key that the user does not mean is of no interest.
func TestOtherMeaningIsNotALock(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for lock, list := range map[string]string{`a\xff`: "a\xff", "b\xff": `b\xff`} {
			s.Do("LPUSH", list, "x")
			begin(t, s, "release", lock[:1]+`\xff`, hold(t, s, lock, "web").Lease().ID()).wait(0)
		}
	})
}

func TestKeyThatListHasShortened(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "show lock…:42").wait(0).wrote("…: free\n"+redisLine,
			"warlock: ls shortens long keys in a terminal: to see them, use warlock ls | cat\n")
	})
}
