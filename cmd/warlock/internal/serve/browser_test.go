package serve

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// fastTimers speeds up the pages' timers and disables their 30 s watchdog.
const fastTimers = `{
	const later = setTimeout;
	setTimeout = (f, ms) => later(f, ms < 30_000 ? ms / 20 : 3_600_000);
}`

// lateObservers holds back the entries of an IntersectionObserver until its target is in range,
// and delivers them together, as a busy browser may.
const lateObservers = `IntersectionObserver = class extends IntersectionObserver {
	constructor(callback, options) {
		const queue = [];
		super((entries) => {
			queue.push(...entries);
			if (queue.at(-1).isIntersecting) {
				callback(queue.splice(0));
			}
		}, options);
	}
};`

// startBrowser starts a headless Chromium that ends with the test, and returns its tab.
// Without chromium in PATH it skips the test, or fails it if WARLOCK_REQUIRE_CHROMIUM is 1.
func startBrowser(t *testing.T) context.Context {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		if os.Getenv("WARLOCK_REQUIRE_CHROMIUM") == "1" {
			t.Fatal("there is no chromium in PATH, and WARLOCK_REQUIRE_CHROMIUM=1")
		}
		t.Skip("there is no chromium in PATH: install it to run this test")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(program),
		chromedp.NoSandbox, // unavailable to root, which runs the tests in containers
		chromedp.Flag("host-resolver-rules",
			"MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"),
		// Without these, each navigation starts a process.
		chromedp.Flag("disable-site-isolation-trials", true),
		chromedp.Flag("renderer-process-limit", "1"),
		chromedp.Flag("disable-features",
			"BackForwardCache,RenderDocument,SpareRendererForSitePerProcess,Translate"),
		chromedp.Flag("disable-smooth-scrolling", true), // an animation can swallow a key
		chromedp.DisableGPU,
		chromedp.WindowSize(1280, 800), // a narrow page hides empty cells
		chromedp.StartTimeout(redistest.HangTimeout),
	)
	allocated, cancel := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(cancel)
	ctx, cancel := chromedp.NewContext(allocated)
	t.Cleanup(cancel)
	err = chromedp.Do(ctx,
		command(log.Enable, cdp.Empty{}),
		command(emulation.SetFocusEmulationEnabled,
			emulation.SetFocusEmulationEnabledParams{Enabled: true}),
		command(page.AddScriptToEvaluateOnNewDocument,
			page.AddScriptToEvaluateOnNewDocumentParams{Source: fastTimers + lateObservers}))
	if err != nil {
		t.Fatal(err)
	}
	return ctx
}

// command returns an action that sends a command of the DevTools protocol, and drops its result.
func command[P, R any](cmd cdp.Command[P, R], params P) chromedp.Action[chromedp.Void] {
	return chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
		_, err := cdp.Call(ctx, target, cmd, params)
		return err
	})
}

// A tab is the browser's tab during one test. The test fails if the console has a message
// that the test does not expect.
type tab struct {
	*testing.T
	ctx      context.Context
	expected []string // substrings of allowed console messages

	mu       sync.Mutex // guards problems
	problems []string
}

// useTab lends the browser's tab to t. Call leave before stopping any servers.
func useTab(t *testing.T, browser context.Context) *tab {
	ctx, cancel := context.WithCancel(browser)
	t.Cleanup(cancel)
	p := &tab{T: t, ctx: ctx}
	if err := chromedp.Listen(ctx, p.onConsole); err != nil {
		t.Fatal(err)
	}
	return p
}

// leave closes the page, and checks the console.
func (p *tab) leave() {
	p.open("about:blank")
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, problem := range p.problems {
		matches := func(s string) bool { return strings.Contains(problem, s) }
		if !slices.ContainsFunc(p.expected, matches) {
			p.Errorf("unexpected console message: %s", problem)
		}
	}
}

func (p *tab) open(address string) {
	p.Helper()
	p.run(chromedp.Navigate(address))
}

// call waits until the selected element is visible and calls one of its methods.
func (p *tab) call(selector, method string) {
	p.Helper()
	element := fmt.Sprintf("document.querySelector(%q)", selector)
	p.until("document.readyState === 'complete' && "+element+".checkVisibility()", "true")
	p.eval(element + "." + method + "()")
}

// click clicks an element. A click by coordinates would miss if an update moved it.
func (p *tab) click(selector string) {
	p.Helper()
	p.call(selector, "click")
}

// press types keys into an element.
func (p *tab) press(selector, keys string) {
	p.Helper()
	p.call(selector, "focus")
	p.run(chromedp.KeyEvent(keys))
}

// onConsole records console messages, including Content-Security-Policy violations.
func (p *tab) onConsole(event any) {
	var problem string
	switch e := event.(type) {
	case *runtime.EventExceptionThrown:
		problem = (&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error()
	case *runtime.EventConsoleAPICalled:
		problem = string(e.Type)
	case *log.EventEntryAdded:
		if e.Entry.Level == log.EntryLevelVerbose {
			return // advice
		}
		problem = fmt.Sprint(e.Entry.Level, ": ", e.Entry.Text, " ", e.Entry.URL)
	default:
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.problems = append(p.problems, problem)
}

func (p *tab) run[T any](action chromedp.Action[T]) T {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.ctx, redistest.HangTimeout)
	defer cancel()
	result, err := chromedp.Run(ctx, action)
	if err != nil {
		p.Fatal(err)
	}
	return result
}

// eval returns the value of an expression, as text.
func (p *tab) eval(expression string) string {
	p.Helper()
	return p.run(chromedp.Evaluate[string]("String(" + expression + ")"))
}

// shows waits until the visible selected elements' texts, joined by "|", match.
func (p *tab) shows(selector, wanted string) {
	p.Helper()
	p.until(fmt.Sprintf(`[...document.querySelectorAll(%q)].filter(e => e.checkVisibility())`+
		`.map(e => e.innerText).join("|")`, selector), wanted)
}

// until waits until expression evaluates to wanted.
func (p *tab) until(expression, wanted string) {
	p.Helper()
	var last string
	defer func() {
		if last != wanted {
			p.Logf("%s was %q, want %q", expression, last, wanted)
		}
	}()
	redistest.Eventually(p, func() bool {
		last = p.run(func(ctx context.Context, target *chromedp.Target) (string, error) {
			value, err := chromedp.Evaluate[string]("String("+expression+")")(ctx, target)
			if err != nil {
				return err.Error(), nil // the tab may be navigating
			}
			return value, nil
		})
		if last != wanted {
			time.Sleep(50 * time.Millisecond) // each poll costs the browser milliseconds
		}
		return last == wanted
	}, "%s is %q", expression, wanted)
}
