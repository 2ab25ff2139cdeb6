package serve

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// TestPages runs all browser tests in one tab. They poll instead of sleeping.
func TestPages(t *testing.T) {
	t.Parallel()
	browser := startBrowser(t)
	for _, c := range []struct {
		name string
		test func(*tab, *redistest.Server)
	}{
		{"live updates", testLiveUpdates},
		{"break", testBreak},
		{"break after a restart", testBreakAfterRestart},
		{"appearance", testAppearance},
		{"the search field", testSearchField},
		{"search results", testSearchResults},
		{"a foreign value", testForeignValue},
		{"similar keys", testSimilarKeys},
		{"wrong keys", testWrongKeys},
		{"a warning while scrolled", testWarningStaysInSight},
		{"a long owner", testLongOwner},
		{"sort", testSort},
		{"untrusted text", testUntrustedText},
		{"login", testLogin},
		{"path prefix", testPathPrefix},
		{"errors", testErrorsAreShown},
		{"a wrong password", testWrongPassword},
		{"finished and data holders", testFinishedAndData},
		{"pause", testPause},
		{"many locks", testManyLocks},
		{"many keys", testManyKeys},
		{"a long queue", testLongQueue},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := useTab(t, browser)
			defer p.leave()
			c.test(p, redistest.Start(t))
		})
	}
}

// A webSite is a Server that a browser can reach.
type webSite struct {
	*Server
	base  string
	close func()
}

// serve starts a Server whose requests, from the browser and to Redis, do not time out.
func (p *tab) serve(on *redistest.Server, o Options) webSite {
	if o.Client == nil {
		o.Client = on.Client(func(o *redis.Options) { o.MaxRetries, o.DialerRetries = -1, 1 })
	}
	o.Client.AddHook(redistest.Hook{
		Process: func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			return next(context.WithoutCancel(ctx), cmd)
		},
	})
	web := httptest.NewUnstartedServer(nil)
	o.Listen, o.Logger = web.Listener.Addr().String(), slog.New(slog.DiscardHandler)
	o.Redis = "redis://redis.internal:6379/0"
	s := New(o)
	s.board.Every = lockPause
	web.Config.Handler = s.Handler()
	web.Start()
	stop := func() {
		s.stop()
		web.Close()
	}
	p.Cleanup(stop)
	return webSite{s, web.URL, stop}
}

func testLiveUpdates(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	p.open(s.base)
	p.shows("#empty pre", "warlock run KEY -- command")
	p.shows("#redis, #no-locks", s.Redis+"|No lock has holders or waiters in "+s.Redis+".")
	m := hold(p.T, on, "invoice:42", "web-1/1")
	p.shows("#locks tbody th, #locks tbody td:nth-child(3)", "invoice:42|web-1/1")
	p.shows("#empty", "")
	queue(p.T, on, "invoice:42", "web-2/2", 1)
	queue(p.T, on, "invoice:42", "web-3/3", 2)
	p.shows("#locks tbody td:nth-child(6)", "2")

	p.click("#locks tbody a")
	p.shows("h1", "invoice:42")
	p.shows("#redis", s.Redis)
	p.shows("#note", "A waiter is usually a process: all goroutines of one Mutex count as one.")
	p.shows("#holders tbody th", "web-1/1")
	p.shows("dt, #holders thead th", "Mode|Waiting|Holder|ID|Lease left") // only exact figures
	p.shows("#queue tbody td:nth-child(2)", "web-2/2|web-3/3")
	m.Unlock()
	p.shows("#holders tbody th", "web-2/2")
	p.shows("#queue tbody th, #queue tbody td:nth-child(2)", "1|web-3/3")
	p.shows("#break", "") // breaking is not allowed
	p.click(".brand a")
	p.shows("#locks tbody td:nth-child(6)", "1")
}

func testBreak(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{AllowBreak: true})
	m := hold(p.T, on, "deploy:api", "web-1/1")
	queue(p.T, on, "deploy:api", "web-2/2", 1)
	p.open(s.base + "/lock?key=deploy:api")
	p.click("#break")
	p.shows("#ask-key, #ask-holders li", "deploy:api|web-1/1")
	p.until("document.activeElement.innerText", "Cancel")
	p.shot("dialog")
	p.click("#ask-cancel")
	p.until("document.getElementById('ask').open", "false")
	p.shows("#holders tbody th", "web-1/1")

	// A holder that acquires while the dialog is open keeps the lock.
	p.click("#break")
	m.Unlock()
	p.shows("#holders tbody th", "web-2/2")
	p.click("#ask-break")
	p.shows("#result", "Nothing to release for web-1/1: no longer a holder.")

	// A proxy that gives up does not know what the server has done.
	p.eval(`(() => {
		const real = fetch;
		window.fetch = async () => {
			window.fetch = real;
			return new Response("", { status: 504 });
		};
	})()`)
	p.click("#break")
	p.click("#ask-break")
	p.shows("#result", "The request failed with status 504. "+
		"The lock may or may not have been broken.")

	p.click("#break")
	p.click("#ask-break")
	p.shows("#result", "Released the lock held by web-2/2.")
	p.shows("#free", "This lock is not held.")
}

// A new server does not know the holders in an open dialog, and must not report them as gone.
func testBreakAfterRestart(p *tab, on *redistest.Server) {
	o := Options{AllowBreak: true, Hosts: []string{"127.0.0.1"}}
	before, after := p.serve(on, o), p.serve(on, o)
	p.expected = []string{"status of 403"}
	var current atomic.Pointer[Server]
	current.Store(before.Server)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		current.Load().Handler().ServeHTTP(w, r)
	}))
	p.Cleanup(web.Close)
	p.Cleanup(web.CloseClientConnections)
	hold(p.T, on, "a", "web-1/1")
	p.open(web.URL + "/lock?key=a")
	p.click("#break")
	current.Store(after.Server)
	before.close()
	queue(p.T, on, "a", "web-2/2", 1)
	p.shows("#waiting", "1")
	p.click("#ask-break")
	p.shows("#result", "Could not break the lock: invalid CSRF token, "+
		"perhaps after a restart: reload the page.")
}

func testSimilarKeys(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{AllowBreak: true})
	long := strings.Repeat("x", 3*maxTextLen) + "1"
	for key, want := range map[string]string{"a  b": "a  b", "a b ": `"a b "`, long: long} {
		hold(p.T, on, key, "web-1/1")
		p.open(s.base + "/lock?key=" + ref(key))
		p.click("#break")
		p.shows("#ask-key", want)
		p.until(all("#ask", "e.scrollWidth <= e.clientWidth"), "true")
	}
}

func testWrongKeys(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{Pattern: "lock:*"})
	p.expected = []string{"status of 400", "status of 403"}
	on.Do("HSET", "lock:hash", "a", "b")
	for _, c := range []struct{ query, state, start string }{
		{"", "refused", "Refused: the key is missing."},
		{"?key=%zz", "refused", "Refused: the address is malformed"},
		{"?key=other", "refused", "Refused: the key other does not match the pattern lock:*."},
		{"?key=lock:{a}:warlock:queue", "failed", "unusable key"},
		{"?key=lock:hash", "failed", `Redis: inspect "lock:hash": WRONGTYPE`},
	} {
		p.open(s.base + "/lock" + c.query)
		p.shows("#state, h2", c.state)
		p.until(fmt.Sprintf("document.getElementById('error').innerText.slice(0, %d)",
			len(c.start)), c.start)
	}
}

func testWarningStaysInSight(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	for i := range 50 {
		hold(p.T, on, fmt.Sprint("job:", i), "web-1/1")
	}
	p.open(s.base)
	p.shows("#count", "50")
	p.eval("scrollTo(0, 1000)")
	on.Kill()
	p.shows("#state", "stale")
	const onTop = `(r => e.contains(document.elementFromPoint(r.x + 9, r.y + r.height / 2)))
		(e.getBoundingClientRect())`
	for _, width := range []int64{desktop, phone} {
		p.emulate(width, "light")
		p.until("innerWidth", fmt.Sprint(width))
		p.until("scrollY > 500 && "+all("#error, [data-sort=key]", onTop), "true")
		p.shot(fmt.Sprint("scrolled-", width))
	}
}

// The list gives a holder one line. The search and the lock's page have its whole name.
func testLongOwner(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	owner := strings.Repeat("x", 250) + "/end"
	hold(p.T, on, "a", owner)
	hold(p.T, on, "b", strings.Repeat("語", 85))
	queue(p.T, on, "b", strings.Repeat("y", 250)+"/last", 1)
	p.open(s.base)
	p.shows("#locks tbody th", "b|a")
	for _, width := range []int64{phone, desktop} {
		p.emulate(width, "light")
		p.until("innerWidth", fmt.Sprint(width))
		p.until(all("#locks td div", "e.offsetHeight < 30 && e.title === e.textContent"), "true")
		p.until("document.documentElement.scrollWidth <= innerWidth", "true")
	}
	for query, key := range map[string]string{"x/end": "a", "yyy": "b"} {
		p.open(s.base + "/?q=" + query)
		p.shows("#locks tbody th", key)
	}
	p.open(s.base + "/lock?key=a")
	p.shows("#holders tbody th", owner)
	p.until(all("#holders tbody .id", `e.textContent.endsWith("/end")`), "true")
}

func testSort(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	hold(p.T, on, "b", "web-10/1")
	p.open(s.base)
	const keys = "#locks tbody th"
	const state = "[...document.querySelectorAll('[aria-sort]')]" +
		".map(e => e.innerText + e.ariaSort).join()"
	p.shows(keys, "b")
	p.until(state, "Waitingdescending")
	p.click("[data-sort=key]")
	hold(p.T, on, "c", "web-2/1")
	p.shows(keys, "b|c") // and so b is held for longer than c
	hold(p.T, on, "a", "web-3/1")
	queue(p.T, on, "c", "web-4/1", 1)
	p.shows(keys, "a|b|c")
	p.shows("#locks tbody td:nth-child(6)", "||1")
	for _, c := range []struct{ by, first, reversed, state string }{
		{"waiting", "c|b|a", "a|b|c", "Waitingascending"},
		{"holder", "c|a|b", "b|a|c", "Holderdescending"},
		{"held", "b|c|a", "a|c|b", "Held at leastascending"},
	} {
		p.click("[data-sort=" + c.by + "]")
		p.shows(keys, c.first)
		p.press("[data-sort="+c.by+"]", "\r")
		p.shows(keys, c.reversed)
		p.until(state, c.state)
	}
	p.open(p.eval("location.href"))
	p.shows(keys, "a|c|b")
	p.click("#locks tbody a")
	p.shows("h1", "a")
	p.click(".brand a")
	p.shows(keys, "a|c|b")
	p.until("location.search", "?sort=held")

	// A row that moves keeps the focus.
	p.click("[data-sort=waiting]")
	p.shows(keys, "c|b|a")
	p.call("#locks tbody tr:last-child a", "focus")
	p.eval("(window.blurs = 0, addEventListener('blur', () => blurs++, true))")
	queue(p.T, on, "a", "web-5/1", 1)
	queue(p.T, on, "a", "web-6/1", 2)
	p.shows(keys, "a|c|b")
	p.until("document.activeElement.innerText + blurs", "a0")
}

// testUntrustedText puts markup and arbitrary bytes in a key and an owner.
func testUntrustedText(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{AllowBreak: true})
	const markup = "<img src=x onerror=alert(1)>"
	key := markup + everyByte()
	hold(p.T, on, key, markup)
	p.open(s.base)
	p.shows("#locks tbody td:nth-child(3)", markup)
	p.click("#locks tbody a")
	p.shows("#holders tbody th", markup)
	p.until("document.querySelectorAll('table img').length", "0")
	p.click("#break")
	p.click("#ask-break")
	p.shows("#result", "Released the lock held by "+markup+".")
	p.shows("#free", "This lock is not held.")
}

func testLogin(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{Token: token, AllowBreak: true})
	p.expected = []string{"status of 401"} // the login form
	hold(p.T, on, "a/b", "web-1/1")
	p.open(s.base + "/lock?key=a%2Fb")
	p.shows("label", "Token")
	p.shot("login")
	p.press("#token", "wrong")
	p.click("button")
	p.shows("#wrong", "Incorrect token.")
	p.press("#token", " "+token+" ")
	p.click("button")
	p.shows("#holders tbody th", "web-1/1")
	p.until("location.search", "?key=a%2Fb")
	p.until("document.cookie", "")

	// The browser stays logged in when it follows a link from another site.
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w,
			`<link rel="icon" href="data:,"><a id="there" href="%s/lock?key=a%%2Fb">a/b</a>`,
			s.base)
	}))
	p.Cleanup(other.Close)
	p.Cleanup(other.CloseClientConnections)
	p.open(strings.Replace(other.URL, "127.0.0.1", "localhost", 1))
	p.click("#there")
	p.shows("#key", "a/b")
}

// testPathPrefix uses the pages through a proxy that adds a path prefix.
func testPathPrefix(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{Token: token, AllowBreak: true, Hosts: []string{"127.0.0.1"}})
	p.expected = []string{"status of 401"} // the login form
	hold(p.T, on, "a/b", "web-1/1")
	proxy := httptest.NewServer(http.StripPrefix("/locks", &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: s.Listen})
			r.Out.Host = r.In.Host
		},
	}))
	p.Cleanup(proxy.Close)
	p.Cleanup(proxy.CloseClientConnections)
	p.open(proxy.URL + "/locks/")
	p.press("#token", token)
	p.click("button")
	p.shows("#locks tbody th", "a/b")
	p.click("#locks tbody a")
	p.shows("#holders tbody th", "web-1/1")
	p.click("#break")
	p.click("#ask-break")
	p.shows("#result", "Released the lock held by web-1/1.")
	p.click(".brand a")
	p.shows("h1", "Locks 0")
	p.until("location.pathname", "/locks/")
}

func testErrorsAreShown(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	hold(p.T, on, "a", "web-1/1")
	p.open(s.base)
	p.shows("#locks tbody th", "a")
	on.Kill()
	p.until("document.getElementById('error').innerText.startsWith('Redis: ')", "true")
	p.shows("#locks tbody th", "a")
	p.shows("#state", "stale")
	p.shot("redis-down")
	on.Restart()
	p.shows("#error", "")
	p.expected = []string{"net::ERR_"}
	s.close()
	p.shows("#error", "Connection lost, reconnecting.")
	p.shows("#state", "connection lost")
	p.shot("lost")
}

func testWrongPassword(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{Client: on.Client(func(o *redis.Options) {
		o.Username, o.Password = "nobody", "wrong"
	})})
	p.open(s.base)
	p.until("document.getElementById('error').innerText.includes('WRONGPASS')", "true")
	p.shows("h1, #empty", "Locks")
	p.until("document.title", "Locks – warlock")
	p.shot("wrong-password")
}

func testFinishedAndData(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{AllowBreak: true})
	m := warlock.NewMutex(on.Client(), "cron", ttl,
		warlock.WithOwner("cron-1/7"), warlock.WithMinHold(time.Hour))
	m.Lock()
	hold(p.T, on, "running", "web-1/1")
	m.Unlock()
	for _, order := range []string{"held", "-held"} {
		p.open(s.base + "/?sort=" + order)
		p.shows("#locks tbody td:nth-child(3)", "web-1/1|cron-1/7 (finished)")
	}
	p.shows("#locks .finished td:nth-child(4)", "")
	p.until("document.querySelector('.finished').cells[4].innerText.startsWith('ends in ')", "true")

	p.click(".finished a")
	p.click("#break")
	p.shows("#ask [data-state]",
		"This ends the minimum hold early, so the finished job can run again.")
	p.shot("finished")

	on.Do("SET", "data", "confidential")
	p.open(s.base + "/lock?key=data")
	p.click("#break")
	p.shows("#ask strong", "This deletes the key and its value, and cannot be undone.")
	p.until("document.body.textContent.includes('confidential')", "false")
	p.shot("data")
	p.click("#ask-break")
	p.shows("#free, #data", "This lock is not held.")
}

func testPause(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	p.open(s.base)
	p.shows("#state", "live")
	p.click("#pause")
	p.shows("#state", "paused")
	redistest.Eventually(p, func() bool { return s.sources() == 0 }, "no stream is left")
	hold(p.T, on, "a", "web-1/1")
	p.shows("#locks tbody th", "")
	p.click("#pause")
	p.shows("#locks tbody th", "a")
	p.shows("#error", "")
}

func testManyLocks(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	client := on.Client()
	for i := range 300 {
		key := fmt.Sprintf("invoice:%04d", i)
		m := warlock.NewMutex(client, key, ttl, warlock.WithOwner("web-1/1"))
		if err := m.LockContext(p.Context()); err != nil {
			p.Fatal(err)
		}
	}
	busy := hold(p.T, on, "the busy one", "web-2/1")
	queue(p.T, on, "the busy one", "web-3/1", 1)
	p.open(s.base)
	p.shows("#count", "301")
	p.shows("#more", "and 201 more")
	p.until("document.querySelectorAll('#locks tbody tr').length", "100")
	p.shot("many")
	checkScrollPosition(p, on)

	p.click("[data-sort=waiting]")
	p.call("#locks tbody a", "focus")
	p.until("document.activeElement.innerText", "the busy one")
	busy.Unlock()
	p.shows("#locks tbody tr:last-child th", "the busy one") // it was acquired last
	p.until("document.activeElement.innerText", "the busy one")
}

// checkScrollPosition checks that the scroll position in a list of 300 locks survives a new
// lock and back navigation.
func checkScrollPosition(p *tab, on *redistest.Server) {
	p.Helper()
	const count = "document.querySelectorAll('#locks tbody tr').length"
	p.click("[data-sort=key]")
	p.shows("#locks tbody tr:first-child th", "invoice:0000")
	p.eval("document.querySelector('#locks tbody tr:nth-child(100) a').focus()")
	p.until(count, "200")
	p.until("document.querySelector('#locks thead th').getBoundingClientRect().top", "0")
	const place = "document.activeElement.innerText + " +
		"document.activeElement.getBoundingClientRect().top"
	before := p.eval(place)
	hold(p.T, on, "a new one above", "web-1/1")
	p.shows("#count", "302")
	if now := p.eval(place); now != before || !strings.HasPrefix(now, "invoice:0099") {
		p.Errorf("the lock with the focus is at %s, and was at %s", now, before)
	}
	p.eval("document.activeElement.click()")
	p.shows("h1", "invoice:0099")
	p.eval("history.back()")
	p.until("Math.round(scrollY) > 0 && "+count, "200")
	p.click("[data-sort=key]")
	p.shows("#locks tbody tr:first-child th", "the busy one")
}

// testManyKeys checks that an unfinished scan is not shown as "no locks".
func testManyKeys(p *tab, on *redistest.Server) {
	on.Do("SET", "other", "1")
	client := on.Client()
	var end atomic.Bool
	client.AddHook(redistest.Hook{Pipeline: func(
		ctx context.Context, cmds []redis.Cmder, next redis.ProcessPipelineHook,
	) error {
		err := next(ctx, cmds)
		if page, ok := cmds[0].(*redis.ScanCmd); ok && !end.Load() {
			page.SetVal(nil, 1) // there are more keys
		}
		return err
	}})
	s := p.serve(on, Options{Client: client})
	p.open(s.base)
	const searching = "document.getElementById('searching').textContent"
	p.until(searching+".startsWith('Scanning for locks: ')", "true")
	p.until("document.getElementById('empty').hidden", "true")
	end.Store(true)
	p.until(searching, "")
	p.until("document.getElementById('empty').hidden", "false")
}

func testLongQueue(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	hold(p.T, on, "a", "web-1/1")
	client := on.Client()
	for range maxRows + 2 {
		m := warlock.NewMutex(client, "a", ttl, warlock.WithOwner("web-2/2"))
		go func() { _ = m.LockContext(p.Context()) }()
	}
	p.open(s.base + "/lock?key=a")
	p.shows("#waiting", "202")
	p.shows("#more-waiting", "and 2 more")
	p.until("document.querySelectorAll('#queue tbody tr').length", "200")
}
