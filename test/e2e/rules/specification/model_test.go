package specification

import (
	"encoding/json"
	"maps"
	"math"
	"time"

	"github.com/prometheus/common/model"
)

// All times are in milliseconds since the Unix epoch, like sample timestamps. Evaluation times are
// truncated to milliseconds.

// group is a rule group of a scenario.
type group struct {
	name string
	// ticks is the evaluation interval in ticks. Zero selects the server's default of one minute.
	ticks float64
	rules []*rule
}

// rule is an alerting rule together with a model of its expected results.
type rule struct {
	name, expr string
	// ticks is the rule's "for" duration in ticks.
	ticks               float64
	labels, annotations map[string]string
	// result returns the alerts that the expression produces at an evaluation time, with their
	// templates expanded. before holds the latest state of all rules in the group. For the rules
	// above this rule, that is the state of the same evaluation. For the remaining rules, it is the
	// state of the previous evaluation.
	result func(at int64, before map[string]state) []alert
}

type alert struct {
	labels, annotations map[string]string
	value               float64
	firing              bool
	activeAt, firedAt   int64
}

// key returns a canonical string for a label set, which identifies an alert.
func key(labels map[string]string) string {
	text, _ := json.Marshal(labels) //nolint:errchkjson // a map of strings always marshals, with sorted keys
	return string(text)
}

// state is the expected state of a rule after one evaluation. active holds its active alerts by
// key.
type state struct {
	evalTime int64 // 0 before the first evaluation
	failed   bool
	active   map[string]alert
}

// next returns the state after the evaluation at evalTime, which follows s and produces the alerts
// found.
func (s state) next(evalTime int64, hold time.Duration, found []alert) state {
	now := state{evalTime: evalTime, active: map[string]alert{}}
	for _, a := range found {
		k := key(a.labels)
		if _, duplicate := now.active[k]; duplicate {
			return state{evalTime: evalTime, failed: true, active: s.active}
		}
		a.activeAt = evalTime
		if old, ok := s.active[k]; ok {
			a.activeAt, a.firedAt, a.firing = old.activeAt, old.firedAt, old.firing
		}
		if !a.firing && evalTime-a.activeAt >= hold.Milliseconds() {
			a.firing, a.firedAt = true, evalTime
		}
		now.active[k] = a
	}
	return now
}

// histories returns the sequence of expected states of each rule, by rule name. Each sequence
// starts with the empty state before the first evaluation.
func (g *group) histories(evalTimes []int64, tick time.Duration) map[string][]state {
	all := map[string][]state{}
	for _, r := range g.rules {
		all[r.name] = []state{{}}
	}
	before := map[string]state{}
	for _, evalTime := range evalTimes {
		for _, r := range g.rules {
			h := all[r.name]
			s := h[len(h)-1].next(evalTime, ticksToDuration(tick, r.ticks), r.result(evalTime, before))
			all[r.name], before[r.name] = append(h, s), s
		}
	}
	return all
}

func ticksToDuration(tick time.Duration, ticks float64) time.Duration {
	return time.Duration(ticks * float64(tick))
}

// interval returns the group's evaluation interval.
func (g *group) interval(tick time.Duration) time.Duration {
	if g.ticks == 0 {
		return time.Minute
	}
	return ticksToDuration(tick, g.ticks)
}

// marker is the name of a metric that each group records at each evaluation, before its alerting
// rules run.
const marker = "evaluated"

// definition returns the rule group as JSON, which is valid YAML. The query offset is zero, because
// the specification assumes that rules query the current time.
func (g *group) definition(tick time.Duration) string {
	rules := []map[string]any{{"record": marker, "expr": "vector(1)", "labels": map[string]string{"of": g.name}}}
	for _, r := range g.rules {
		rules = append(rules,
			map[string]any{"alert": r.name, "expr": r.expr, "labels": r.labels, "annotations": r.annotations})
		if r.ticks > 0 {
			rules[len(rules)-1]["for"] = model.Duration(ticksToDuration(tick, r.ticks)).String()
		}
	}
	all := map[string]any{"name": g.name, "query_offset": "0s", "rules": rules}
	if g.ticks > 0 {
		all["interval"] = model.Duration(g.interval(tick)).String()
	}
	text, _ := json.Marshal(all) //nolint:errchkjson // only strings, maps and slices are marshaled
	return string(text)
}

const (
	resendDelay   = time.Minute
	resolvedFor   = 15 * time.Minute
	validForSends = 4 // number of resend periods for which a firing alert is valid
)

// episode is the life of one alert, from when it starts firing until an alert with the same labels
// becomes active again.
type episode struct {
	labels   string // result of key; includes the alert name
	interval int64
	firedAt  int64
	// resolvedAt is 0 while the alert is firing.
	resolvedAt int64
	// annotations holds the alert's annotations for each evaluation at which it fires.
	annotations map[int64]string
	// firing and resolved list the evaluation times at which a notification must be sent. The
	// specification is ambiguous about whether an alert is resent after more than a minute or after
	// at least a minute. Index 0 is for the first reading, and index 1 for the second.
	firing, resolved [2][]int64
}

// validFor returns how long a firing alert stays valid, in milliseconds from the evaluation that
// sent it.
func (e *episode) validFor() int64 {
	return validForSends * max(resendDelay.Milliseconds(), e.interval)
}

// episodes returns the expected notifications of a rule, grouped by alert episode.
func (r *rule) episodes(interval time.Duration, history []state) (all []*episode) {
	last := map[string]*episode{}
	for _, s := range history {
		for k, a := range s.active {
			e := last[k]
			if !a.firing {
				delete(last, k) // active again
				continue
			}
			if e == nil || e.firedAt != a.firedAt {
				e = &episode{
					labels: k, interval: interval.Milliseconds(), firedAt: a.firedAt, annotations: map[int64]string{},
				}
				last[k], all = e, append(all, e)
			}
			if !s.failed {
				e.annotations[s.evalTime] = key(a.annotations)
				send(&e.firing, s.evalTime)
			}
		}
		for k, e := range last {
			if _, active := s.active[k]; active || s.failed {
				continue
			}
			if e.resolvedAt == 0 {
				e.resolvedAt = s.evalTime
			}
			if s.evalTime-e.resolvedAt <= resolvedFor.Milliseconds() {
				send(&e.resolved, s.evalTime)
			}
		}
	}
	return all
}

func send(lists *[2][]int64, evalTime int64) {
	for i, sent := range lists {
		if len(sent) == 0 || evalTime-sent[len(sent)-1] > resendDelay.Milliseconds()-int64(i) {
			lists[i] = append(sent, evalTime)
		}
	}
}

// script defines an input series with one sample per tick. Each step sets the value from its tick
// on.
type script struct {
	labels map[string]string
	steps  []step
}

type step struct {
	tick  int
	value float64
}

// gone is the step value that ends a series.
var gone = math.NaN()

func (s *script) at(tick int) float64 {
	v := gone
	for _, step := range s.steps {
		if step.tick <= tick {
			v = step.value
		}
	}
	return v
}

// with merges label maps into a new map. Later maps take precedence.
func with(all ...map[string]string) map[string]string {
	result := map[string]string{}
	for _, m := range all {
		maps.Copy(result, m)
	}
	return result
}
