package serve

import (
	"fmt"
	"net/url"
	"strings"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

func testSearchField(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{Pattern: "[ir]*"})
	for _, key := range []string{"invoice:1", "invoice:2", "report:1"} {
		hold(p.T, on, key, "owner-of-"+strings.ToUpper(key[:3])+"/1")
	}
	p.open(s.base + "/?q=invoice")
	p.shows("#count", "2 of 3")
	p.shows("#pattern", "Keys matching [ir]*")
	p.until("document.querySelectorAll('#locks tbody th').length", "2")
	p.press("#query", ":2")
	p.shows("#locks tbody th", "invoice:2")
	p.until("location.search", "?q=invoice%3A2")
	p.eval("document.getElementById('query').value = ''")
	p.press("#query", "of-rep")
	p.shows("#locks tbody th", "report:1")
	p.press("#query", "<b>")
	p.shows("#none", "No lock matches “of-rep<b>”.")
	p.until("document.getElementById('spoken').textContent", "0 locks found")
}

// takeLocksToSearch takes 267 locks.
func takeLocksToSearch(p *tab, on *redistest.Server) {
	client := on.Client()
	for i := range 260 { // every ID has 42 at its start and in its middle
		key := fmt.Sprint("job:", i)
		if err := warlock.NewMutex(client, key, ttl).LockContext(p.Context()); err != nil {
			p.Fatal(err)
		}
		id := fmt.Sprintf("42000000-0000-4000-8000-000000000000:42%03d/web", i)
		on.Do("SET", key, id, "KEEPTTL")
	}
	long := strings.Repeat("a", 300)
	for _, key := range []string{"lock:1", "lock:a/b ", "old:lock:1", "get?q=[1]", "a b:c", long} {
		hold(p.T, on, key, "api/1")
	}
	permits(p.T, on, "imports", 5, "import/1")
	queue(p.T, on, "job:7", "Worker-5/142", 1)
}

func testSearchResults(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	takeLocksToSearch(p, on)
	for _, c := range []struct{ query, want string }{
		{"job 42", "job:42|job:142|job:242"},
		{"old API", "old:lock:1"},
		{"1/5 permits", "imports"},
		{"worker-5", "job:7"},
		{"42000000-0000-4000-8000-000000000000:42009", "job:9"},
		{"8000-000000000000:42009", ""},
		{"lock:*", `"lock:a/b "|lock:1`},
		{"*:1 api", "lock:1|old:lock:1"},
		{"job:?42", "job:142|job:242"},
		{"job:25[8-7]", "job:257|job:258"},
		{"job:25[^0-8]", "job:259"},
		{"job:[\U0001F600-\uFFEE]", ""},
		{"a b:*", "a b:c"},
		{"?q=[1", "get?q=[1]"},
		{`*\?q=\[?[\]]`, "get?q=[1]"},
		{strings.Repeat("*a", 50) + "*b", ""},
	} {
		p.open(s.base + "/?sort=key&q=" + url.QueryEscape(c.query))
		p.until("document.getElementById('count').innerText.endsWith(' of 267')", "true")
		p.shows("#locks tbody th", c.want)
	}
}
