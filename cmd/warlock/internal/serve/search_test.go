package serve

import (
	"fmt"
	"strings"

	"github.com/chromedp/cdproto/input"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// search replaces the text in the search field.
func (p *tab) search(query string) {
	p.Helper()
	p.call("#query", "focus")
	p.call("#query", "select")
	p.run(command(input.InsertText, input.InsertTextParams{Text: query}))
}

// takeLocksToSearch takes 267 locks.
func takeLocksToSearch(p *tab, on *redistest.Server) {
	for i := range 260 { // every ID has 42 at its start and in its middle
		holdAs(p, on, fmt.Sprint("job:", i), fmt.Sprintf("42%03d/web", i))
	}
	long := strings.Repeat("a", 300)
	for _, key := range []string{"lock:1", "lock:a/b ", "old:lock:1", "get?q=[1]", "a b:c", long} {
		hold(p.T, on, key, "api/1")
	}
	permits(p.T, on, "imports", 5, "import/1")
	queue(p.T, on, "job:7", "Worker-5/142", 1)
}

func testSearch(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	takeLocksToSearch(p, on)
	p.open(s.base + "/?sort=key&q=job+42")
	p.shows("#count, #locks tbody th", "3 of 267|job:42|job:142|job:242")
	// Each result differs from the one before, so that a page that has not changed fails.
	for _, c := range []struct{ query, want string }{
		{"old API", "old:lock:1"},
		{"1/5 permits", "imports"},
		{"worker-5", "job:7"},
		{"42000000-0000-4000-8000-000000000000:42009", "job:9"},
		{"8000-000000000000:42009", ""},
		{"lock:*", `"lock:a/b "|lock:1|old:lock:1`},
		{"*:1 api", "lock:1|old:lock:1"},
		{"job:?42", "job:142|job:242"},
		{"job:25[8-7]", "job:257|job:258"},
		{"job:25[^0-8]", "job:259"},
		{"job:[\U0001F600-\uFFEE]", ""},
		{"?q=[1", "get?q=[1]"},
		{"a b:*", "a b:c"},
		{`*\?q=\[?[\]]`, "get?q=[1]"},
		{strings.Repeat("*a", 50) + "*b", ""},
	} {
		p.search(c.query)
		p.shows("#locks tbody th", c.want)
	}
	p.search("<b>")
	p.shows("#none", "No lock matches “<b>”.")
}

func testSearchOrder(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	for _, n := range []int{1, 2, 7, 12, 70} {
		hold(p.T, on, fmt.Sprint("lock:invoice:", n), fmt.Sprintf("web/7%d7", n))
	}
	hold(p.T, on, "lock:invoice:3", "web-7/1")
	hold(p.T, on, "lock:invoice:7:pdf", "web/1")
	hold(p.T, on, "old:lock:invoice:7", "web/1")
	hold(p.T, on, "lock:web", "api/1")
	p.open(s.base + "/?sort=-key")
	for _, c := range []struct{ query, want string }{
		{"invoice:*", "old:7|70|12|7:pdf|7|3|2|1"},
		{"invoice:?", "old:7|7|3|2|1"},
		{"invoice 7", "old:7|7|7:pdf|70|3"},
		{"lock:invoice:7", "7|old:7|7:pdf|70"},
		{"Invoice:1", "1|12"},
		{"web", "lock:web|old:7|70|12|7:pdf|7|3|2|1"},
		{"727", "2"},
	} {
		p.search(c.query)
		p.until(`[...document.querySelectorAll("#locks tbody th")]`+
			`.map(e => e.innerText.replace("lock:invoice:", "")).join("|")`, c.want)
	}
}

// A row shows its text quoted or cut, but the search sees the text itself.
func testSearchOfWholeText(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{})
	const word = "نامه\u200cها" // has a zero-width non-joiner
	hold(p.T, on, "lock:"+word+":1", "a")
	hold(p.T, on, strings.Repeat("k", maxTextLen)+":tail:1", "b")
	hold(p.T, on, strings.Repeat("k", maxTextLen)+":huge:"+strings.Repeat("k", maxRefBytes), "c")
	hold(p.T, on, "held", "web-auf\u200clage")
	hold(p.T, on, "waited\xff", "d")
	queue(p.T, on, "waited\xff", "web-schiff\u200cfahrt", 1)
	p.open(s.base)
	for _, c := range []struct{ query, holder string }{
		{word, "a"},
		{"tail", "b"},
		{strings.ReplaceAll(word, "\u200c", ""), "a"},
		{"huge", "c"},
		{"auf\u200clage", `"web-auf\u200clage"`},
		{"schiff\u200cfahrt", "d"},
		{"tail:?", "b"},
		{`waited\xff`, "d"},
	} {
		p.search(c.query)
		p.shows("#locks tbody td:nth-child(3)", c.holder)
	}
}
