package web

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// aim is a JavaScript function that scrolls to an element and returns its center. It also installs
// window.clickGuard, which discards the next click if that click misses the element.
const aim = `(element => {
	const guard = window.clickGuard = Object.assign(new AbortController(), { missed: false });
	for (const type of ["pointerdown", "mousedown", "pointerup", "mouseup", "click"]) {
		addEventListener(type, event => {
			// Some elements remove themselves when they are pressed, which is not a miss.
			if (type === "pointerdown" || (type === "click" && element.isConnected)) {
				guard.missed ||= !event.composedPath().includes(element);
			}
			if (guard.missed) {
				event.preventDefault();
				event.stopImmediatePropagation();
			}
			if (type === "click") guard.abort(); // A label sends a second click to its control.
		}, { capture: true, signal: guard.signal });
	}
	element.scrollIntoView({ block: "center", behavior: "instant" });
	const r = element.getBoundingClientRect();
	return [r.x + r.width / 2, r.y + r.height / 2];
})`

// click clicks the first element that matches a CSS selector and contains text. A late response can
// move the element after its position was read, so click repeats a click that missed.
func (p *tab) click(css, text string) {
	p.t.Helper()
	poll.Until(p.t, func() error {
		at, err := try[[]float64](p, fmt.Sprintf(`all(%q, %q).slice(0, 1).flatMap(%s)`, css, text, aim))
		if err != nil {
			return err // The browser may be loading the page that has the element.
		}
		if len(at) == 0 {
			return errors.New("no such element")
		}
		require.NoError(p.t, chromedp.Do(p.ctx, chromedp.MouseClickXY(at[0], at[1])))
		// The evaluation fails if the click leaves the page, which a discarded click cannot do.
		if missed, _ := try[bool](p, `window.clickGuard?.abort(), !!window.clickGuard?.missed`); missed {
			return errors.New("the click missed the element")
		}
		return nil
	}, waitTimeout, 10*time.Millisecond, "click on %s with %q", css, text)
}

func TestClickFollowsElementThatMoves(t *testing.T) {
	p := open(t, server.URL, "/graph", desktop)
	p.settle()
	eval[bool](p, `(() => {
		window.clicked = [];
		const [target, other] = ["Target", "Other"].map(name =>
			Object.assign(document.createElement("button"), { textContent: name, onclick: () => clicked.push(name) }));
		document.body.replaceChildren(target);
		// The other button takes the place of the target as soon as the target's position has been read.
		target.getBoundingClientRect = () => {
			const position = Element.prototype.getBoundingClientRect.call(target);
			target.before(other);
			return position;
		};
		return true;
	})()`)
	p.click("button", "Target")
	require.Equal(t, []string{"Target"}, eval[[]string](p, `clicked`))
}

func TestClickRepeatsFailedSearch(t *testing.T) {
	p := open(t, server.URL, "/graph", desktop)
	p.settle()
	// An evaluation fails if the browser leaves the page. The exception causes one such failure.
	eval[bool](p, `!!(Element.prototype.matches = (matches => () => {
		Element.prototype.matches = matches;
		throw new Error("the page is gone");
	})(Element.prototype.matches))`)
	p.click("button", "Add query")
	p.await("a second query", `all("section.query").length === 2`)
}
