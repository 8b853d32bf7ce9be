package specification

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/test/e2e/client"
)

// tolerances defines how far observations may deviate from the model. Evaluation timestamps must
// always match exactly.
type tolerances struct {
	// late is the allowed delay of an evaluation and its notification, beyond the group's interval.
	// Zero disables the wall-clock checks.
	late time.Duration
	// takeovers is true if rulers are killed during the test. A killed ruler loses its record of
	// sent notifications. An alert may then be resent early and appear to have started later, and
	// its resolution is sent at least once.
	takeovers bool
}

// evaluationTimes returns the timestamps at which a group was evaluated, up to end. It returns an
// error unless they are exactly one interval apart.
func (w *runner) evaluationTimes(ctx context.Context, g *group, end int64) ([]int64, error) {
	_, c := w.server()
	series, err := c.Samples(ctx, fmt.Sprintf("%s{of=%q}", marker, g.name), end, end-w.begin+time.Minute.Milliseconds())
	if err != nil || len(series) != 1 {
		return nil, fmt.Errorf("got %d marker series for group %s, want 1: %w", len(series), g.name, err)
	}
	var evalTimes []int64
	for _, p := range series[0].Values {
		if n := len(evalTimes); n > 0 && p.T-evalTimes[n-1] != g.interval(w.tick).Milliseconds() {
			return nil, fmt.Errorf("group %s was not evaluated between %d and %d", g.name, evalTimes[n-1], p.T)
		}
		evalTimes = append(evalTimes, p.T)
	}
	return evalTimes, nil
}

// checkSamples compares all samples of ALERTS and ALERTS_FOR_STATE with the model, including where
// each series ends.
func (w *runner) checkSamples(ctx context.Context, g *group, r *rule, history []state) error {
	begin, end := history[1].evalTime, history[len(history)-1].evalTime
	_, c := w.server()
	for _, view := range []string{viewSamples, viewForState} {
		written, shown := map[int64]map[string]string{}, map[int64]map[string]string{}
		for _, one := range []struct {
			step string
			at   map[int64]map[string]string
		}{{"", written}, {":" + model.Duration(g.interval(w.tick)).String(), shown}} {
			var series []client.Series
			if err := c.Query(ctx, fmt.Sprintf("%s{alertname=%q}[%dms%s]", view, r.name, end-begin+1, one.step), end,
				&series); err != nil {
				return err
			}
			for _, s := range series {
				for _, p := range s.Values {
					one.at[p.T] = with(one.at[p.T], map[string]string{key(s.Metric): number(p.V)})
				}
			}
		}
		for i, s := range history[1:] {
			want := s.describe(view, g, r, w.tick)
			if s.failed {
				want = "{}"
			}
			if got := key(with(written[s.evalTime])); got != want {
				return fmt.Errorf("%s of %s at %d has samples %s, want %s", view, r.name, s.evalTime, got, want)
			}
			delete(written, s.evalTime)
			next := end
			if i+2 < len(history) {
				next = history[i+2].evalTime - 1
			}
			for at, got := range shown {
				if want := s.describe(view, g, r, w.tick); at >= s.evalTime && at <= next && key(got) != want {
					return fmt.Errorf("%s of %s shows %s at %d, want %s", view, r.name, key(got), at, want)
				}
			}
		}
		if len(written) > 0 {
			return fmt.Errorf("%s of %s has samples between evaluations: %v", view, r.name, written)
		}
	}
	return nil
}

// checkObservations compares the API responses for a rule with the model, and returns the number of
// checked responses. Each response must match a recent evaluation that is not older than the
// evaluation of the previous response. Responses with a warning are not checked.
func (w *runner) checkObservations(g *group, r *rule, history []state, b tolerances) (count int, err error) {
	texts := map[string][]string{}
	reached := map[string]int{}
	last := history[len(history)-1].evalTime
	for _, s := range w.observations[r.name] {
		if s.respondedAt >= last {
			break
		}
		count++
		if texts[s.view] == nil {
			for _, state := range history {
				texts[s.view] = append(texts[s.view], state.describe(s.view, g, r, w.tick))
			}
		}
		explained := false
		for i := reached[s.view]; i < len(history) && history[i].evalTime <= s.respondedAt; i++ {
			overdue := b.late > 0 && i+1 < len(history) && history[i+1].evalTime+b.late.Milliseconds() < s.requestedAt
			// An alert becomes visible shortly before the rule's last evaluation time is updated.
			timely := s.evaluated == 0 || s.evaluated >= history[max(0, i-1)].evalTime && s.evaluated <= s.respondedAt
			if texts[s.view][i] == s.text && !overdue && timely {
				explained = true
				if b.takeovers {
					// While a group moves, the old owner can finish an evaluation shortly before the new owner.
					i = max(reached[s.view], i-1)
				}
				reached[s.view] = i
				break
			}
		}
		if !explained {
			now := 0
			for now+1 < len(history) && history[now+1].evalTime <= s.requestedAt {
				now++
			}
			return count,
				fmt.Errorf("%s returned at %d (tick %.2f), last evaluation %d, error %q:\n%s\nwant the state of "+
					"evaluation %d:\n%s\nor of the previous evaluation:\n%s", s.view, s.requestedAt,
					float64(s.requestedAt-w.begin)/float64(w.tick.Milliseconds()), s.evaluated, s.lastError, s.text,
					history[now].evalTime, texts[s.view][now], texts[s.view][max(0, now-1)])
		}
	}
	return count, nil
}

// checkMessages compares the notifications that the Alertmanager received up to end with the
// expected notifications.
func (w *runner) checkMessages(all []message, expected []*episode, end int64, b tolerances) error {
	firing, resolved := map[*episode][]message{}, map[*episode][]message{}
	var problems []string
	for _, m := range all {
		starts, ends := m.StartsAt.UnixMilli(), m.EndsAt.UnixMilli()
		i := slices.IndexFunc(expected, func(e *episode) bool {
			return e.labels == key(m.Labels) &&
				(e.firedAt == starts ||
					b.takeovers && e.firedAt <= starts && (e.resolvedAt == 0 || starts < e.resolvedAt))
		})
		isResolved, problem := ends <= m.at, ""
		switch {
		case starts > end || isResolved && ends > end:
			continue
		case i < 0:
			problem = "unexpected alert"
		case isResolved:
			resolved[expected[i]] = append(resolved[expected[i]], m)
			problem = expected[i].checkResolved(m)
		case ends-expected[i].validFor() <= end:
			firing[expected[i]] = append(firing[expected[i]], m)
			problem = expected[i].checkFiring(m, b)
		}
		if link, err := url.Parse(m.GeneratorURL); err != nil || link.Host == "" {
			problem = fmt.Sprintf("invalid generator URL %q", m.GeneratorURL)
		}
		if problem != "" {
			problems = append(problems, fmt.Sprintf("%s: %s %s, from %d to %d, arrived at %d",
				problem, key(m.Labels), key(m.Annotations), starts, ends, m.at))
		}
	}
	for _, e := range expected {
		if problem := e.check(firing[e], resolved[e], end, b); problem != "" {
			problems = append(problems,
				fmt.Sprintf("%s, from %d to %d: %s", e.labels, e.firedAt, e.resolvedAt, problem))
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("%d problems: %s", len(problems), strings.Join(problems[:min(len(problems), 10)], "\n"))
	}
	return nil
}

func (e *episode) checkResolved(m message) string {
	if ends := m.EndsAt.UnixMilli(); ends != e.resolvedAt {
		return fmt.Sprintf("wrong end time, want %d", e.resolvedAt)
	}
	return ""
}

func (e *episode) checkFiring(m message, b tolerances) string {
	evalTime := m.EndsAt.UnixMilli() - e.validFor()
	annotations, ok := e.annotations[evalTime]
	if !ok && b.takeovers { // The alert was sent late, so its validity started at the time of sending.
		for _, candidate := range e.annotations {
			ok = ok || candidate == key(m.Annotations)
		}
		annotations = key(m.Annotations)
	}
	switch {
	case !ok || annotations != key(m.Annotations):
		return fmt.Sprintf("alert does not match evaluation %d, which has annotations %q", evalTime, annotations)
	case evalTime > m.at || b.late > 0 && evalTime+b.late.Milliseconds() < m.at:
		return fmt.Sprintf("notification for evaluation %d arrived outside the allowed time", evalTime)
	default:
		return ""
	}
}

// check compares the times at which the episode's notifications were sent with the expected times.
// It returns a description of the mismatch, or "".
func (e *episode) check(firing, resolved []message, end int64, b tolerances) string {
	var evalTimes, arrivals []int64
	for _, m := range firing {
		evalTimes = append(evalTimes, m.EndsAt.UnixMilli()-e.validFor())
	}
	for _, m := range resolved {
		arrivals = append(arrivals, m.at)
	}
	if b.takeovers {
		return e.checkTakeovers(evalTimes, arrivals, end, b)
	}
	cutoff := end - b.late.Milliseconds() // Notifications that are due after this time may arrive after end.
	fits := func(want []int64, count int, matches func(i int) bool) bool {
		for i, evalTime := range want {
			if i >= count {
				return evalTime > cutoff
			}
			if !matches(i) {
				return false
			}
		}
		return count <= len(want) || arrivals[len(want)] > end
	}
	if b.late == 0 && len(evalTimes) == 0 && len(arrivals) > 0 {
		evalTimes = e.firing[0] // On a busy machine, the resolved notification replaced the firing one in the queue.
	}
	var problems []string
	for i := range e.firing {
		if len(evalTimes) <= len(e.firing[i]) && fits(e.firing[i], len(evalTimes),
			func(n int) bool { return evalTimes[n] == e.firing[i][n] }) &&
			fits(e.resolved[i], len(arrivals), func(n int) bool {
				took := arrivals[n] - e.resolved[i][n]
				return took >= 0 && (b.late == 0 || took <= b.late.Milliseconds())
			}) {
			return ""
		}
		problems = append(problems,
			fmt.Sprintf("should be sent at %d and as resolved at %d", e.firing[i], e.resolved[i]))
	}
	return fmt.Sprintf("was sent for %d, and as resolved at %d, but %s",
		evalTimes, arrivals, strings.Join(problems, ", or "))
}

func (e *episode) checkTakeovers(evalTimes, arrivals []int64, end int64, b tolerances) string {
	late := b.late.Milliseconds()
	if len(evalTimes) == 0 {
		if e.firedAt+late > end || e.resolvedAt != 0 && e.resolvedAt < e.firedAt+late {
			return "" // The alert resolved or the test ended before a notification was due.
		}
		return "no notification was received"
	}
	if evalTimes[0] > e.firedAt+late {
		return fmt.Sprintf("was first sent for %d", evalTimes[0])
	}
	until := end
	if e.resolvedAt != 0 {
		until = e.resolvedAt
	}
	for i, evalTime := range evalTimes {
		next := until
		if i+1 < len(evalTimes) {
			next = evalTimes[i+1]
		}
		if next > evalTime+e.validFor() {
			return fmt.Sprintf("no notification was sent between %d and %d, so the alert expired", evalTime, next)
		}
	}
	if e.resolvedAt != 0 && e.resolvedAt+late < end && (len(arrivals) == 0 || arrivals[0] > e.resolvedAt+late) {
		return fmt.Sprintf("resolved notification is late or missing, arrivals: %d", arrivals)
	}
	return ""
}
