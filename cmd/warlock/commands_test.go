package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/charmbracelet/x/ansi"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The last lines that show prints.
const (
	waiterNote = "\nA waiter is usually a process: all goroutines of one Mutex count as one.\n"
	redisLine  = "\nRedis: redis://…/0\n"
)

func TestListAndShow(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "show invoice:42").wait(0).prints("invoice:42: free\n" + redisLine)
		hold(t, s, "report:2026", "cron-1/7")
		hold(t, s, "invoice:42", "web-3/4711")
		queue(t, s, "invoice:42", "web-4/1")
		time.Sleep(2 * time.Second)

		begin(t, s, "ls").wait(0).prints("" +
			"KEY          MODE   HOLDER      LEASE       WAITING\n" +
			"invoice:42   write  web-3/4711  9 min 58 s  1\n" +
			"report:2026  write  cron-1/7    9 min 58 s  0\n")
		begin(t, s, "ls report:*").wait(0).prints("KEY…\nreport:2026…\n")
		begin(t, s, "show invoice:42").wait(0).prints("" +
			"invoice:42: held, fencing tokens issued up to 9466848…\n\n" +
			"HOLDER      LEASE       ID\n" +
			"web-3/4711  9 min 58 s  …/web-3/4711\n\n" +
			"WAITER   FOR    MODE   ID\n" +
			"web-4/1  2.0 s  write  …/web-4/1\n" + waiterNote + redisLine)
		const invoice = `{"key":"invoice:42","mode":"write",` +
			`"holders":[{"id":"…","owner":"web-3/4711","remaining":598}],"moreholders":0,` +
			`"waiting":[{"id":"…","owner":"web-4/1","mode":"write","for":2}],"morewaiting":0,` +
			`"fence":9466848…}` + "\n"
		begin(t, s, "show invoice:42 --json").wait(0).prints(invoice)
		begin(t, s, "ls --json").wait(0).prints(invoice + `{"key":"report:2026",…}` + "\n")
	})
}

func TestListKeepsTheLongestPodName(t *testing.T) {
	redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
		name := strings.Repeat("x", 63) + "/4194303"
		hold(t, s, "k", name)
		begin(t, s, "ls").wait(0).prints("KEY…\nk…" + name + "…\n")
	})
}

func TestLongHolderIsShortenedOnlyInTheList(t *testing.T) {
	for _, middle := range []string{strings.Repeat("x", 246), strings.Repeat("語", 82)} {
		redistest.InBubble(t, func(t *testing.T, s *redistest.Server) {
			name := "web-" + middle + "/471"
			hold(t, s, "own", name)
			s.Do("SET", "foreign", name, "PX", 5000)
			queue(t, s, "foreign", "job")
			c := begin(t, s, "ls").wait(0)
			c.prints("KEY…\nforeign  write  web-…/471  …\nown      write  web-…/471  …\n")
			for line := range strings.Lines(c.stdout.String()) {
				if width := ansi.StringWidth(line); width > 120 {
					t.Errorf("%d columns: %s", width, line)
				}
			}
			begin(t, s, "ls own --json").wait(0).prints(`…"owner":"` + name + `"…` + "\n")
			begin(t, s, "show own").wait(0).
				prints("own…\n\nHOLDER…\n" + name + "…\n" + redisLine)
			// An ID that is cut inside a character would be quoted.
			begin(t, s, "break foreign --yes").wait(0).prints("foreign: taken from web-…\n")
		})
	}
}

func TestPermitsAreShown(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		permits := warlock.NewSemaphore(s.Client(), "k", 5, longTTL, warlock.WithOwner("web"))
		for range 3 {
			if err := permits.Acquire(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		queue(t, s, "k", "job")
		begin(t, s, "ls").wait(0).prints("KEY…\nk    3/5 permits  web and 2 more  10 min 0 s  1\n")
		begin(t, s, "show k").wait(0).prints("k: 3 of 5 permits held, fencing tokens …\n\n" +
			"HOLDER…\nweb…\nweb…\nweb…\n\nWAITER…\njob…\n" + waiterNote + redisLine)
		begin(t, s, "show k --json").wait(0).prints(`{"key":"k","mode":"permit",…"limit":5…` + "\n")
	})
}

// Each permit that a Semaphore has requested from Redis counts as a waiter.
func TestSemaphoreWaitersAreShown(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		m := hold(t, s, "k", "web")
		defer m.Unlock()
		permits := warlock.NewSemaphore(s.Client(), "k", 2, longTTL, warlock.WithOwner("job"))
		ctx, cancel := context.WithCancel(t.Context())
		var waiting sync.WaitGroup
		defer waiting.Wait()
		defer cancel()
		for range 3 { // the third waits locally
			waiting.Go(func() { _ = permits.Acquire(ctx) })
		}
		wantLock(t, s, "k", 1, 2)
		begin(t, s, "ls").wait(0).prints("KEY…\nk…web…  2\n")
		begin(t, s, "show k").wait(0).prints("k: held…\n\nHOLDER…\nweb…\n\n" +
			"WAITER…\njob…permit…\njob…permit…\n" + waiterNote + redisLine)
	})
}

func TestShowForeignKeys(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", "plain", "by hand", "PX", 5000)
		begin(t, s, "show plain").wait(0).prints(
			"plain: held\n\nHOLDER…\n" + `"by hand"  5.0 s  "by hand"` + "\n" + redisLine)
		s.Do("LPUSH", "list", "x")
		begin(t, s, "show list").wait(exitUnavailable).reports(`…"list"…`)

		// Escape sequences stored in Redis must not reach the terminal.
		const key, quoted = "k\x1b[2J\nx", `"k\x1b[2J\nx"`
		hold(t, s, key, "o")
		begin(t, s, "ls").wait(0).prints("KEY…\n" + quoted + "  write…\n")
		begin(t, s, "show", key).wait(0).prints(
			quoted + ": held…\n\nHOLDER…\no…\n" + redisLine)

		// JSON cannot represent all bytes, so they are repeated in hexadecimal.
		s.Do("SET", "k\xff", "i\xfe")
		begin(t, s, "show --json", "k\xff").wait(0).prints(
			`…"idhex":"69fe"…"keyhex":"6bff"…` + "\n")
	})
}

// A wrong database must not look like an idle one.
func TestTheDatabaseIsNamed(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k", "web")
		name := "redis://" + s.Addr + "/3"
		at := func(line string) *call { return beginAt(t, sourceOf(s, name), line) }
		at("show k").wait(0).prints("k: free\n\nRedis: " + name + "\n")
		at("ls").wait(0).reports("no locks in " + name)
		at("ls k*").wait(0).reports(`no locks matching "k*" in ` + name)
		at("ls k:").wait(0).reports(`no locks matching "k:" in …; to match a prefix, use "k:*"`)
		at("ls --json").wait(0).prints("")
		at("break k").wait(exitNo).reports(`lock "k": nobody holds it in ` + name)
		s.Link.Down()
		at("ls").wait(exitUnavailable).reports("…connection refused…")
	})
}

func TestFinishedJobIsShown(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "run --owner cron --min-hold 50m k -- true").wait(0)
		time.Sleep(2 * time.Second)
		begin(t, s, "ls").wait(0).prints(
			"KEY…\nk    write  cron (finished)  ends in 49 min 58 s  0\n")
		begin(t, s, "show k").wait(0).prints(
			"k: held until its minimum hold ends (the job has finished), fencing tokens …\n\n" +
				"HOLDER…\ncron (finished)  ends in 49 min 58 s  …:0…/cron\n" + redisLine)
		begin(t, s, "show k --json").wait(0).prints(`…"remaining":2998,"finished":true}…` + "\n")
		const held = "held by cron, which has finished: its minimum hold ends in 49 min 58 s"
		begin(t, s, "run --try k -- true").wait(exitTimeout).reports("…" + held)
		begin(t, s, "wait k --wait 1ms").wait(exitTimeout).reports("…" + held)
		begin(t, s, "break k").wait(exitUsage).reports("…" + held + "…--yes to free it early")
		begin(t, s, "break k --yes").wait(0).prints("k: taken from cron (finished)\n")
		wantLock(t, s, "k", 0, 0)
	})
}

// Redis lists the finished reader first, because it has more time left.
func TestRunningReaderIsNamedFirst(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "run --shared --owner cron --min-hold 50m k -- true").wait(0)
		warlock.NewRWMutex(s.Client(), "k", longTTL, warlock.WithOwner("web")).RLock()
		begin(t, s, "ls").wait(0).prints("KEY…\nk    read  web and 1 more  10 min 0 s  0\n")
		begin(t, s, "show k").wait(0).prints("k: held by readers…\n\nHOLDER…\n" +
			"web  …10 min 0 s…\ncron (finished)  ends in 50 min 0 s…\n" + redisLine)
		begin(t, s, "break k").wait(exitUsage).reports("…held by web, …--yes to break it")
	})
}

// Only --json prints the value, as the ID.
func TestDataIsNotShownAsAHolder(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("SET", "k", "confidential")
		begin(t, s, "show k").wait(0).prints("k: held by a value without an expiry\n\n" +
			"The key has no expiry, so…probably data…\n…warlock break.\n" + redisLine)
		begin(t, s, "show k --json").wait(0).prints(
			`…{"id":"confidential","owner":"","remaining":-1,"data":true}…` + "\n")
		const held = "held by a value without an expiry, which is probably data and not a lock"
		begin(t, s, "run --try k -- true").wait(exitTimeout).reports("…: " + held)
		begin(t, s, "release k id").wait(exitNo).reports("…: it is " + held)
		begin(t, s, "break k").wait(exitUsage).reports(
			"…" + held + "…delete the key and its value")
		queue(t, s, "k", "web")
		begin(t, s, "ls").wait(0).prints("KEY…\nk    write  (probably data)  no expiry  1\n")
		begin(t, s, "break k --yes").wait(0).prints("k: deleted, with its value\n")
	})
}

func TestHolderText(t *testing.T) {
	for id, name := range map[string]string{
		"host:7": "host:7", "c2VjcmV0+/==": "c2VjcmV0+/==",
		`{"a":1}`: "another client", "Ada Lovelace": "another client", "\x00": "another client",
		"größe": "another client", strings.Repeat("x", 65): "another client",
	} {
		got := holderText(warlock.Holder{ID: id, Remaining: time.Second})
		if want := name + ", whose lease has 1.0 s left"; got != want {
			t.Errorf("%q: %q, want %q", id, got, want)
		}
	}
	persisted := warlock.Holder{Owner: "web", Remaining: -1}
	if got := holderText(persisted); got != "web, whose lease never expires" {
		t.Errorf("after PERSIST: %q", got)
	}
}

func TestWait(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "wait k").wait(0).after(0).prints("")
		m := hold(t, s, "k", "web")
		begin(t, s, "wait k --wait 1s").wait(exitTimeout).after(time.Second).reports(
			`lock "k" is still busy after 1s: held by web, whose lease has 9 min 59 s left`)

		// The poll interval doubles from 20 ms to 500 ms, so it polls at 620 and 1120 ms.
		c := begin(t, s, "wait k")
		time.Sleep(621 * time.Millisecond)
		m.Unlock()
		c.wait(0).after(1120 * time.Millisecond).prints("")
	})
}

// The lock may have been released while Redis hung.
func TestWaitEndsWhileRedisHangs(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		hold(t, s, "k", "web")
		c := begin(t, s, "wait k --wait 30s")
		s.Link.Freeze()
		c.wait(exitTimeout).reports("…still waiting: no response\nwarlock: " +
			`lock "k" was busy when Redis last replied, 30s ago: held by web, …`)
	})
}

func TestUserWithoutPassword(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "wait k --user jane").wait(0).reports("the user name is ignored without…")
		begin(t, s, "wait k --user default").wait(0).prints("")
		wantCompletion(t, s, "--user jane show", "k", noFiles)
	})
}

func TestRelease(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		id := hold(t, s, "k", "web").Lease().ID()
		begin(t, s, "release k another").wait(exitNo).reports(
			`lock "k" is not held by ID another: it is held by web with ID ` + id)
		begin(t, s, "release k", id).wait(0).prints("")
		begin(t, s, "release k", id).wait(exitNo).reports("…: nobody holds it in redis://…/0")
	})
}

func TestBreak(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "break k --yes").wait(exitNo).reports(
			`lock "k": nobody holds it in redis://…/0`)
		hold(t, s, "k", "web")
		begin(t, s, "break k").wait(exitUsage).reports("…held by web…no terminal…--yes…")
		begin(t, s, "break k --yes").wait(0).prints("k: taken from web\n")
		wantLock(t, s, "k", 0, 0)

		for range 3 {
			warlock.NewRWMutex(s.Client(), "k", longTTL, warlock.WithOwner("reader")).RLock()
		}
		begin(t, s, "break k --yes").wait(0).prints(strings.Repeat("k: taken from reader\n", 3))
		wantLock(t, s, "k", 0, 0)

		s.Do("SET", "k", "by hand", "PX", 5000)
		begin(t, s, "break k --yes").wait(0).prints(`k: taken from "by hand"` + "\n")
		s.Do("SET", "k", strings.Repeat("i", holder.MaxIDLen+1))
		begin(t, s, "break k --yes").wait(exitNo).reports("…ID is too long…")
	})
}

func TestUsageErrors(t *testing.T) {
	longOwner := "run --owner " + strings.Repeat("x", 256) + " k -- true"
	const number = "use a whole number from 1 to 2147483647 (see warlock run --help)"
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for line, says := range map[string]string{
			"--log":             "no command",
			"nonsense":          `unknown command "nonsense" for "warlock" (see warlock --help)`,
			"list":              `unknown command "list" for "warlock"; did you mean: ls (see`,
			"list --json":       "did you mean: ls",
			"unlock k":          "did you mean: release",
			"--nonsense":        "--nonsense: … (see warlock --help)",
			"show":              "show takes a KEY",
			"show a b":          "show takes a KEY",
			"show k --nonsense": "--nonsense (see warlock show --help)",
			"wait k --wait -1s": "--wait -1s",
			"wait k --wait -2":  "--wait -2s",
			"ls --sni db":       "--sni requires TLS: use a rediss:// URL",

			"ls --redis http://h":         "redis://",
			"top":                         `top needs a terminal: use "warlock ls", or --json`,
			"top a b":                     "accepts at most 1 arg",
			"top --json --every 1ms":      "too short",
			"top --json --every 0.01":     "--every 10ms is too short",
			"top --json --redis http://h": "redis://",

			"run k true":                          "no --",
			"run -- true":                         "no key",
			"run k --":                            "no command",
			"run --ttl soon k -- true":            "soon",
			"run --quiet --ttl 1ms k -- true":     "10ms",
			"run --ttl 5x k -- true":              "such as 30s",
			"run --ttl 0 k -- true":               "--ttl 0s: must be from 10ms to 365d",
			"run --ttl 366d k -- true":            "--ttl 8784h0m0s: must be",
			"run --min-hold 9000h k -- true":      "--min-hold 9000h0m0s: must be from 1ms to 365d",
			"run --min-hold 500us k -- true":      "--min-hold 500µs: must be from 1ms to 365d",
			"run --kill-after -1 k -- true":       "--kill-after -1s",
			"run --wait -1s k -- true":            "--wait -1s",
			"run --try --wait 1s k -- true":       "--try cannot be combined with --wait",
			longOwner:                             "--owner",
			"run --conflict-exit-code 256":        "256",
			"run --max 5 --ttl 1ms k -- true":     "10ms",
			"run --max 0":                         number,
			"run --max five":                      number,
			"run --max 2147483648":                number,
			"run --max 5 --shared k -- true":      "--max cannot be combined with --shared",
			"run --max 5 --min-hold 5s k -- true": "--max cannot be combined with --min-hold",
		} {
			begin(t, s, line).wait(exitUsage).reports("…" + says + "…")
		}
		begin(t, s, "show", "").wait(exitUsage).reports("…key…")
		begin(t, s, "run", "", "--", "true").wait(exitUsage).reports("…key…")
	})
}
