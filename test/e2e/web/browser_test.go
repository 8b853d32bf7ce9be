package web

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// waitTimeout bounds each wait for a condition. It is long so that tests pass on a busy machine.
const waitTimeout = 30 * time.Second

// startBrowser starts a headless Chromium with background network requests disabled.
func startBrowser() (context.Context, context.CancelFunc, error) {
	path, err := exec.LookPath("chromium")
	if err != nil {
		return nil, nil, err
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("no-sandbox", os.Geteuid() == 0), chromedp.Flag("ignore-certificate-errors", *withProvider))
	allocator, stopAllocator := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, cancel := chromedp.NewContext(allocator)
	if err := chromedp.Do(ctx); err != nil {
		cancel()
		stopAllocator()
		return nil, nil, fmt.Errorf("start %s: %w", path, err)
	}
	return ctx, func() { cancel(); stopAllocator() }, nil
}

// viewport is the window size and color scheme in which a page is shown.
type viewport struct {
	name          string
	width, height int64
	dark          bool
}

var (
	desktop     = viewport{"desktop", 1280, 800, false}
	desktopDark = viewport{"desktop-dark", 1280, 800, true}
	phone       = viewport{"phone", 390, 844, false}
	phoneDark   = viewport{"phone-dark", 390, 844, true}
)

// tab is a page in a fresh browser profile. At cleanup, it fails the test if the page logged to the
// console or sent a request to another origin.
type tab struct {
	t    *testing.T
	ctx  context.Context
	site string // the only origin that the page may request
	// expected holds substrings of the console messages that the test causes on purpose, such as an
	// HTTP error status.
	expected []string

	mu       sync.Mutex
	issuer   string // a second origin, which the browser visits to log in
	problems []string
	open     map[network.RequestID]bool // requests in flight
	last     time.Time                  // when a request last started or finished
}

// open opens origin+path in a new tab. origin has the form http://host:port. Console messages that
// contain one of the expected strings do not fail the test.
func open(t *testing.T, origin, path string, l viewport, expected ...string) *tab {
	t.Helper()
	p := &tab{t: t, site: origin, expected: expected, open: map[network.RequestID]bool{}}
	ctx, cancel := chromedp.NewContext(browser, chromedp.WithNewBrowserContext(), chromedp.WithListener(p.handleEvent))
	p.ctx = ctx
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s shows:\n%s", eval[string](p, `location.href`), eval[string](p, `words()`))
		}
		// Wait until earlier browser events have been delivered.
		_ = chromedp.Do(ctx, chromedp.Evaluate[chromedp.Void](`0`))
		cancel()
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, text := range p.problems {
			t.Errorf("unexpected browser event: %s", text)
		}
	})
	p.setViewport(l)
	require.NoError(t, chromedp.Do(ctx, chromedp.Navigate(origin+path)))
	return p
}

// setViewport changes the window size and the preferred color scheme.
func (p *tab) setViewport(l viewport) {
	p.t.Helper()
	scheme := map[bool]string{false: "light", true: "dark"}[l.dark]
	require.NoError(p.t, chromedp.Do(p.ctx, chromedp.EmulateViewport(l.width, l.height),
		chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
			_, err := cdp.Call(ctx, target, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
			})
			return err
		})))
}

// handleEvent records console messages and network activity. The browser delivers events in order.
func (p *tab) handleEvent(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *runtime.EventConsoleAPICalled:
		text := string(e.Type) + ":"
		for _, arg := range e.Args {
			text += " " + string(arg.Value) + arg.Description
		}
		p.recordProblem(text)
	case *runtime.EventExceptionThrown:
		p.recordProblem((&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error())
	case *log.EventEntryAdded:
		p.recordProblem(e.Entry.Text + " " + e.Entry.URL)
	case *network.EventRequestWillBeSent:
		url := e.Request.URL
		atIssuer := p.issuer != "" && strings.HasPrefix(url, p.issuer+"/")
		if !atIssuer && !strings.HasPrefix(url, p.site+"/") && !strings.HasPrefix(url, "data:") {
			p.problems = append(p.problems, "request to another origin: "+url)
		}
		p.open[e.RequestID], p.last = true, time.Now()
	case *network.EventLoadingFinished:
		delete(p.open, e.RequestID)
		p.last = time.Now()
	case *network.EventLoadingFailed:
		delete(p.open, e.RequestID)
		p.last = time.Now()
	}
}

// recordProblem records a console message unless the test expects it. The caller must hold p.mu.
func (p *tab) recordProblem(text string) {
	for _, part := range p.expected {
		if strings.Contains(text, part) {
			return
		}
	}
	p.problems = append(p.problems, text)
}

// prelude defines helpers for the JavaScript expressions of tests. all returns the visible elements
// that match a CSS selector and contain a text, including elements in shadow roots. words returns
// all text of the page.
const prelude = `
const all = (css, text = "", root = document) => [...root.querySelectorAll("*")].flatMap(e => [
  ...(e.matches(css) && (e.innerText + " " + (e.ariaLabel ?? "") + " " + (e.placeholder ?? "")).includes(text) && e.checkVisibility() ? [e] : []),
  ...(e.shadowRoot ? all(css, text, e.shadowRoot) : [])]);
const words = () => document.body.innerText + all("*").filter(e => e.shadowRoot).map(e => "\n" + e.shadowRoot.textContent).join("");
`

// try evaluates a JavaScript expression in the page and returns its value.
func try[T any](p *tab, expression string) (T, error) {
	ctx, cancel := context.WithTimeout(p.ctx, waitTimeout)
	defer cancel()
	return chromedp.Run(ctx,
		chromedp.Evaluate[T]("(async () => {"+prelude+"return ("+expression+")})()", chromedp.EvalAwaitPromise))
}

// eval evaluates a JavaScript expression in the page and fails the test on an error.
func eval[T any](p *tab, expression string) T {
	p.t.Helper()
	value, err := try[T](p, expression)
	if err != nil && !p.t.Failed() {
		require.NoError(p.t, err, expression)
	}
	return value
}

// await waits until a JavaScript expression is truthy and returns the elapsed time.
func (p *tab) await(description, expression string) time.Duration {
	p.t.Helper()
	begin := time.Now()
	poll.Until(p.t, func() error {
		require.NoError(p.t, p.ctx.Err(), description)
		if done, err := try[bool](p, "!!("+expression+")"); !done {
			return errors.Join(fmt.Errorf("%s: %s is false", description, expression), err)
		}
		return nil
	}, waitTimeout, 10*time.Millisecond)
	return time.Since(begin)
}

// awaitText waits until the page contains text and returns the elapsed time.
func (p *tab) awaitText(text string) time.Duration {
	p.t.Helper()
	return p.await(fmt.Sprintf("%q", text), fmt.Sprintf("words().includes(%q)", text))
}

// settle waits until the page's requests have finished and the results have been drawn.
func (p *tab) settle() {
	p.t.Helper()
	p.await("a page", `all("main > *").length`)
	const quiet = 150 * time.Millisecond
	poll.Until(p.t, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return len(p.open) == 0 && time.Since(p.last) > quiet
	}, waitTimeout, 10*time.Millisecond, "the page did not stop sending requests")
	p.await("two frames",
		`await new Promise(done => requestAnimationFrame(() => requestAnimationFrame(() => done(true))))`)
}

// press sends key events. keys may contain text and the constants of package kb.
func (p *tab) press(keys string, options ...chromedp.KeyOption) {
	p.t.Helper()
	require.NoError(p.t, chromedp.Do(p.ctx, chromedp.KeyEvent(keys, options...)))
}

// enter types text and then presses Enter.
func (p *tab) enter(text string) {
	p.t.Helper()
	p.press(text)
	p.press(kb.Enter)
}

// fill replaces the text of the form field with the given label, as pasting does.
func (p *tab) fill(label, text string) {
	p.t.Helper()
	p.await("the field "+label, field(label))
	eval[bool](p, fmt.Sprintf(`(e => (e.focus(), e.select(), document.execCommand("insertText", false, %q)))(%s)`,
		text, field(label)))
}

// field returns a JavaScript expression for the form field with the given label.
func field(label string) string {
	return fmt.Sprintf(`all("label").find(l => l.firstChild.textContent === %q)?.control`, label)
}

// drag drags the mouse across the first graph. from and to are fractions of the graph's width.
func (p *tab) drag(from, to float64, options ...chromedp.MouseOption) {
	p.t.Helper()
	eval[bool](p, `!!(window.dragged = {graph: all(".u-over")[0], url: location.href})`)
	p.dragOnce(from, to, options...)
	// The page replaces the graph when the unit of the metric arrives, which cancels a drag.
	if eval[bool](p, `!dragged.graph.isConnected && dragged.url === location.href`) {
		p.settle()
		p.dragOnce(from, to, options...)
	}
}

func (p *tab) dragOnce(from, to float64, options ...chromedp.MouseOption) {
	p.t.Helper()
	at := eval[[]float64](p,
		`(r => [r.left, r.width, r.top + r.height / 2])(all(".u-over")[0].getBoundingClientRect())`)
	mouse := func(kind input.DispatchMouseEventType, fraction float64) chromedp.Action[chromedp.Void] {
		return chromedp.MouseEvent(kind, at[0]+fraction*at[1], at[2],
			append([]chromedp.MouseOption{chromedp.ButtonLeft, chromedp.ClickCount(1)}, options...)...)
	}
	require.NoError(p.t, chromedp.Do(p.ctx, mouse(chromedp.MouseMoved, from), mouse(chromedp.MousePressed, from),
		mouse(chromedp.MouseMoved, (from+to)/2), mouse(chromedp.MouseMoved, to), mouse(chromedp.MouseReleased, to)))
}
