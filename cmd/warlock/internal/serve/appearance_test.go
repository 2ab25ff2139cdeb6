package serve

import (
	"fmt"
	"testing"

	"github.com/warlock-go/warlock"
	"github.com/warlock-go/warlock/internal/test/redistest"
)

// testAppearance checks both pages in both color schemes, on wide and narrow screens.
func testAppearance(p *tab, on *redistest.Server) {
	s := p.serve(on, Options{AllowBreak: true})
	takeSampleLocks(p.T, on)

	p.open(s.base)
	p.shows("#locks tbody tr:first-child th", "deploy:api")
	p.shows("#locks tr.permit td:nth-child(2)", "5/5 permits|3/5 permits")
	checkAppearance(p, "list")
	for _, width := range []int64{desktop, 900, phone} { // "and 2 more" fits next to the name
		p.emulate(width, "light")
		p.until("innerWidth", fmt.Sprint(width))
		p.shows(".read small", " and 2 more")
		p.until(all(".read td:nth-child(3) div",
			"e.offsetHeight < 30 && e.scrollWidth <= e.clientWidth"), "true")
	}
	p.until(`document.querySelector("#locks tbody tr").offsetHeight <= 93`, "true") // on a phone

	p.open(s.base + "/lock?key=deploy:api")
	p.shows("#holders tbody th", "ci-runner-2/881")
	checkAppearance(p, "lock")

	p.open(s.base + "/lock?key=geocoder")
	p.shows("#mode, #waiting", "5 of 5 permits|2")
	p.shows("#queue tbody td:nth-child(3)", "permit|permit")
}

// checkAppearance checks the open page, and leaves the tab at phone width.
func checkAppearance(p *tab, name string) {
	const green = `(([r, g]) => +r < +g)(getComputedStyle(document.querySelector("#state.live"),
		"::before").backgroundColor.match(/\d+/g))`
	backgrounds := map[string]string{"light": "rgb(253, 253, 252)", "dark": "rgb(21, 24, 27)"}
	for _, width := range []int64{desktop, phone} {
		for scheme, background := range backgrounds {
			p.emulate(width, scheme)
			p.until("getComputedStyle(document.documentElement).backgroundColor", background)
			p.until("innerWidth", fmt.Sprint(width))
			p.until("document.documentElement.scrollWidth <= innerWidth", "true")
			p.until(green, "true")
			p.shot(fmt.Sprintf("%s-%s-%d", name, scheme, width))
		}
	}
	for what, expression := range accessibilityChecks {
		if p.eval(expression) != "true" {
			p.Errorf("the %s page lacks %s", name, what)
		}
	}
}

// takeSampleLocks takes a realistic mix of locks.
func takeSampleLocks(t *testing.T, on *redistest.Server) {
	t.Helper()
	for key, owner := range map[string]string{
		"invoice:42": "web-3/4711", "invoice:1077": "web-1/4692", "invoice:1078": "web-2/4655",
		"report:2026-11": "cron-1/30122", "deploy:api": "ci-runner-2/881",
		"mail:digest": "worker-7/912", "cache:warm:eu-west-1": "worker-2/655",
		"tenant:7/größe": "worker-4/318",
	} {
		hold(t, on, key, owner)
	}
	for i, owner := range []string{"ci-runner-1/902", "ci-runner-4/77", "ci-runner-3/1204"} {
		queue(t, on, "deploy:api", owner, i+1)
	}
	queue(t, on, "invoice:42", "web-1/4692", 1)
	queue(t, on, "invoice:42", "web-2/4655", 2)
	queue(t, on, "report:2026-11", "cron-2/29871", 1)
	permits(t, on, "imports", 5, "worker-1/318", "worker-2/655", "worker-7/912")
	permits(t, on, "geocoder", 5, "web-1/4692", "web-2/4655", "web-3/4711", "web-4/4702",
		"web-5/4699", "web-6/4650", "web-7/4653") // the last two wait
	for i := range 3 {
		owner := fmt.Sprintf("checkout-worker-7d9f8b6c5-x2k4j/%d", i+1)
		m := warlock.NewRWMutex(on.Client(), "config:prices", ttl, warlock.WithOwner(owner))
		if err := m.RLockContext(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// accessibilityChecks maps each screen reader requirement to an expression that checks it.
var accessibilityChecks = map[string]string{
	"exactly one h1": `document.querySelectorAll("h1").length === 1`,
	"a main element": `document.querySelectorAll("main").length === 1`,
	"a language":     `document.documentElement.lang === "en"`,
	"input labels":   all("input", `e.labels.length === 1`),
	"button names":   all("button", `e.textContent !== ""`),
	"table names": all("table",
		`e.ariaLabel || document.getElementById(e.getAttribute("aria-labelledby"))`),
	"column headers":  all("thead th", `e.scope === "col" && e.textContent !== ""`),
	"row headers":     all("tbody tr", `e.cells[0].scope === "row"`),
	"non-live tables": all("table", `!e.closest("[aria-live], [role=status], [role=alert]")`),
}

// all returns an expression that is true if a condition holds for each element e.
func all(selector, condition string) string {
	return fmt.Sprintf(`[...document.querySelectorAll(%q)].every(e => %s)`, selector, condition)
}
