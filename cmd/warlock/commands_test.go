package main

import (
	"strings"
	"testing"
	"time"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// The last lines that show prints.
const (
	waiterNote = "\nA waiter is usually a process: all goroutines of one Mutex count as one.\n"
	redisLine  = "\nRedis: redis://…/0\n"
	longLease  = "\nIf a lease…may be a minimum hold…\n…end it with warlock break.\n"
)

func TestListAndShow(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "show invoice:42").wait(0).prints("invoice:42: free\n" + redisLine)
		begin(t, s, "show k --json").wait(0).prints(`{"key":"k","mode":"free","holders":[],` +
			`"moreholders":0,"waiting":[],"morewaiting":0,"fence":0}` + "\n")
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
			"web-3/4711  9 min 58 s  …/web-3/4711\n" + longLease + "\n" +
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

func TestLongHolderIsShortenedOnlyInTheList(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		key, name := strings.Repeat("k", 200), "web-"+strings.Repeat("語", 82)+"/471"
		hold(t, s, key, name)
		c := begin(t, s, "ls").wait(0)
		c.prints("KEY…\n" + key + "  write  web-…/471  …\n") // a pipe gets the whole key
		if strings.Contains(c.stdout.String(), name) {
			t.Error("the list has the whole name")
		}
		begin(t, s, "ls --json").wait(0).prints(`…"owner":"` + name + `"…` + "\n")
		begin(t, s, "show", key).wait(0).prints("k…\n\nHOLDER…\n" + name + "…\n" +
			longLease + redisLine)
	})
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
			quoted + ": held…\n\nHOLDER…\no…\n" + longLease + redisLine)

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
			"web  …10 min 0 s…\ncron (finished)  ends in 50 min 0 s…\n" +
			longLease + redisLine)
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

// Another program's value is named only if it looks like an ID.
func TestForeignHolderInAMessage(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const other = "another client"
		for value, name := range map[string]string{
			"host:7": "host:7", `{"a":1}`: other, "Ada Lovelace": other, "\x00": other,
			"größe": other, strings.Repeat("x", 65): other,
		} {
			s.Do("SET", "k", value, "PX", 1000)
			begin(t, s, "break k").wait(exitUsage).reports("…held by " + name + ", whose lease…")
		}
	})
}

func TestWait(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		begin(t, s, "wait k").wait(0).after(0).prints("")
		m := hold(t, s, "k", "web")
		begin(t, s, "wait k --wait 1s").wait(exitTimeout).after(time.Second).reports(
			`lock "k" is still busy after 1s: held by web, whose lease has 9 min 59 s left`)

		c := begin(t, s, "wait k")
		time.Sleep(time.Minute)
		m.Unlock()
		c.wait(0).between(time.Minute, time.Minute+time.Second).prints("")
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

func TestFreeKeyThatLooksLikeAPattern(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		const hint = "KEY is taken literally: to list matching locks, use warlock ls "
		hold(t, s, "k1", "web")
		begin(t, s, "show k*").wait(0).wrote("k*: free\n"+redisLine, "warlock: "+hint+"'k*'\n")
		begin(t, s, "break k* --yes").wait(exitNo).reports("…; " + hint + "'k*'")
		wantLock(t, s, "k1", 1, 0)

		// The hint is safe to print, and to paste into a shell.
		for key, quoted := range map[string]string{
			`größe $a "\*`: `'größe $a "\*'`,
			"it's*":        `'it'\''s*'`,
			"-k*":          `-- '-k*'`,
			"\x1b[2J\na*":  `$'\033[2J\012a*'`,
			"\xff'\\*":     `$'\377\047\134*'`,
			"\u202e*":      `$'\342\200\256*'`,
		} {
			begin(t, s, "wait --", key).wait(0).reports(hint + quoted)
		}
	})
}

func TestTopJSON(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		c := begin(t, s, "top invoice:* --json --every 2s")
		hold(t, s, "invoice:<42>", "web")
		hold(t, s, "other", "web")
		time.Sleep(3 * time.Second)
		s.Kill()
		time.Sleep(2 * time.Second)
		c.cancel()
		const locks = `"locks":[{"key":"invoice:<42>","mode":"write","holders":[{"id":"…",` +
			`"owner":"web","remaining":598}],…}]`
		<-c.done
		if c.status == 0 {
			t.Error("cancellation exits with status 0")
		}
		c.wrote(`{"at":"2000-01-01T00:00:00Z","locks":[],"more":0}
{"at":"2000-01-01T00:00:02Z",`+locks+`,"more":0}
{"at":"2000-01-01T00:00:04…",`+locks+`,"more":0,"age":2…,"error":"…connection refused…"}
`, "warlock: context canceled…\n")
	})
}

func TestKeyOfAnotherType(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		s.Do("LPUSH", "list", "x")
		const says = `"list": not a lock: the key (or a companion key) holds another type of data`
		for _, line := range []string{"show list", "break list --yes", "wait list"} {
			begin(t, s, line).wait(exitUnavailable).reports("inspect " + says)
		}
		begin(t, s, "run list -- true").wait(exitUnavailable).reports("lock " + says)
		begin(t, s, "release list id").wait(exitNo).reports("…" + says)
		c := begin(t, s, "top list --json")
		c.cancel()
		<-c.done
		c.wrote(`…"error":"inspect `+strings.ReplaceAll(says, `"`, `\"`)+`"}`+"\n", "…\n")
	})
}
