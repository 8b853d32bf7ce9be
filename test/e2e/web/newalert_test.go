package web

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const thresholdValue = `Number(all(".threshold")[0].ariaValueNow)`

// thresholdPosition returns a point on the threshold line.
func (p *tab) thresholdPosition() (x, y float64) {
	p.t.Helper()
	p.await("the threshold", `all(".threshold").length`)
	at := eval[[]float64](p, `(scrollTo(0, 0), r => [r.x + r.width / 2, r.y + r.height / 2])`+
		`(all(".threshold")[0].getBoundingClientRect())`)
	return at[0], at[1]
}

// dragThreshold drags the threshold line down with the mouse.
func (p *tab) dragThreshold(pixels float64) {
	p.t.Helper()
	x, y := p.thresholdPosition()
	require.NoError(p.t, chromedp.Do(p.ctx,
		chromedp.MouseEvent(chromedp.MousePressed, x, y, chromedp.ButtonLeft, chromedp.ClickCount(1)),
		chromedp.MouseEvent(chromedp.MouseMoved, x, y+pixels, chromedp.ButtonLeft),
		chromedp.MouseEvent(chromedp.MouseReleased, x, y+pixels, chromedp.ButtonLeft, chromedp.ClickCount(1))))
}

// swipeThreshold drags the threshold line down with a finger.
func (p *tab) swipeThreshold(pixels float64) {
	p.t.Helper()
	x, y := p.thresholdPosition()
	for _, event := range []input.DispatchTouchEventParams{
		{Type: "touchStart", TouchPoints: []*input.TouchPoint{{X: x, Y: y}}},
		{Type: "touchMove", TouchPoints: []*input.TouchPoint{{X: x, Y: y + pixels/2}}},
		{Type: "touchMove", TouchPoints: []*input.TouchPoint{{X: x, Y: y + pixels}}},
		{Type: "touchEnd", TouchPoints: []*input.TouchPoint{}},
	} {
		require.NoError(p.t, chromedp.Do(p.ctx, chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
			_, err := cdp.Call(ctx, target, input.DispatchTouchEvent, event)
			return err
		})))
	}
}

// TestEmptyServerDeliversAlertWithinTwoMinutes follows the first-alert tutorial. All timings have
// their default values, so most of the test is spent waiting for the query offset.
func TestEmptyServerDeliversAlertWithinTwoMinutes(t *testing.T) {
	hook := startWebhook(t)
	node := processtest.Duramen(t, duramenBinary, t.TempDir())
	begin := time.Now()
	tenantAPI{t, node.URL, ""}.post("/api/v1/import/prometheus", `temperature{room="kitchen"} 35`)

	p := open(t, node.URL, "/alerts", desktop, noConfiguration(node.URL))
	p.click("a", "Add receiver")
	p.click("button", "Webhook")
	p.fill("Name", "team-chat")
	p.fill("URL", hook.URL)
	p.click("button", "Send test notification")
	p.awaitText("Test notification delivered")
	require.Contains(t, hook.received(), `"receiver":"team-chat"`)
	p.click("button", "Save receiver")
	p.awaitText("Configuration saved.")

	p.click("nav a", "Query")
	p.await("the editor", `all(".cm-editor.cm-focused").length`)
	p.press("temperature")
	// The graph ends at a multiple of its step, which can be before the sample.
	poll.Until(t, func() bool {
		p.click("button", "Run")
		p.settle()
		return eval[bool](p, `all(".u-over").length > 0`)
	}, waitTimeout, time.Second)
	p.click("button", "Create alert")
	p.dragThreshold(40)
	p.fill("Name", "RoomTooHot")
	p.fill("For", "0s")
	p.fill("Summary", "The {{ $labels.room }} is too hot.")
	p.awaitText("Notifies: team-chat")
	p.awaitText("Would have fired")
	p.click("button", "Save alert")
	p.await("the rule", `all("button.alert", "RoomTooHot").length`)

	poll.Until(t, func() bool { return strings.Contains(hook.received(), "The kitchen is too hot.") },
		2*time.Minute-time.Since(begin), 100*time.Millisecond)
	t.Logf("first notification after %s", time.Since(begin).Round(time.Second))
	p.click("nav a", "History")
	p.await("the delivery", `all(".card", "RoomTooHot")[0]?.innerText.includes("Delivered")`)
}

// openNewAlert opens the alert form for a series that is 10, except for three peaks of 90.
func openNewAlert(t *testing.T, api tenantAPI, query string, expected ...string) *tab {
	t.Helper()
	var samples strings.Builder
	for minute := range 60 {
		value := 10
		if minute%20 >= 5 && minute%20 < 13 {
			value = 90
		}
		at := time.Now().Add(time.Duration(minute-60) * time.Minute)
		fmt.Fprintf(&samples, "queue_length{queue=\"mail\"} %d %d\n", value, at.UnixMilli())
	}
	api.post("/api/v1/import/prometheus", samples.String())
	p := open(t, api.url, "/graph?tenant="+api.tenant+"&g0.expr="+url.QueryEscape(query), desktop, expected...)
	p.click("button", "Create alert")
	p.await("the threshold", `all(".threshold").length`)
	return p
}

func TestThresholdMovesByKeyboardMouseAndTouch(t *testing.T) {
	p := openNewAlert(t, tenantAPI{t, server.URL, "threshold"}, "80 <= queue_length")
	p.awaitText("queue_length >= 80")
	address := eval[string](p, `location.href`)

	p.click(".threshold", "")
	p.press(kb.ArrowUp + kb.PageDown + kb.ArrowLeft + kb.ArrowLeft)
	p.awaitText("queue_length >= 69")

	for _, move := range []func(float64){p.dragThreshold, p.swipeThreshold} {
		value := eval[float64](p, thresholdValue)
		_, before := p.thresholdPosition()
		move(60)
		p.settle()
		_, after := p.thresholdPosition()
		require.InDelta(t, before+60, after, 3, "the line must follow the pointer")
		require.Less(t, eval[float64](p, thresholdValue), value)
	}
	require.Equal(t, address, eval[string](p, `location.href`), "the time range must not change")
}

func TestNewAlertBacktest(t *testing.T) {
	api := tenantAPI{t, server.URL, "backtest"}
	api.configure(startWebhook(t).config())
	p := openNewAlert(t, api, "queue_length")
	p.awaitText("Would have fired 3 times in 30 days")
	p.awaitText("Notifies: team-chat")
	p.fill("Labels", "severity=page")
	p.awaitText("Notifies: on-call")
	p.requireFitsEveryScreen("new-alert")
	p.fill("For", "10m")
	p.awaitText("Would have fired 0 times in 30 days")

	p.fill("Threshold", "15")
	p.click(".cm-content", "")
	p.enter(" * 2")
	p.awaitText("queue_length * 2 > 15")
	p.awaitText("Would have fired 1 time in 30 days")
	p.setViewport(viewport{"whole", phone.width, 1400, false})
	p.settle()
	p.screenshot("new-alert-phone-whole")
}

func TestNewAlertKeepsOtherRules(t *testing.T) {
	const rules = "/prometheus/config/v1/rules/web-ui"
	api := tenantAPI{t, server.URL, "new-alert"}
	api.post(rules, `{name: QueueLong, rules: [{alert: Existing, expr: "up == 0"}]}`)
	p := openNewAlert(t, api, "queue_length > 50", "status of 400")
	p.fill("Name", "Existing")
	p.press(kb.Enter)
	p.awaitText("An alert named Existing already exists.")

	// A failed query must keep the input.
	p.fill("Name", "QueueLong")
	p.click(".cm-content", "")
	p.enter(" +")
	p.await("a disabled button", `all("button", "Save alert")[0].disabled && all(".error", "parse error").length`)
	p.enter(kb.Backspace + kb.Backspace)
	p.settle()
	p.awaitText("Would have fired")
	p.click("button:enabled", "Save alert")
	p.await("the new rule", `all("button.alert[aria-expanded=true]", "QueueLong").length`)
	require.Regexp(t, `(?s)Existing.*queue_length > 50.*5m`, api.get(rules))
}
