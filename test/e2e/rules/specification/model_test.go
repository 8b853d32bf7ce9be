package specification

import (
	"encoding/json"
	"maps"
	"math"
	"time"

	"github.com/prometheus/common/model"
)

// Times are in milliseconds since the Unix epoch, as samples have them; those of slots are cut to it.

// group is a rule group of a story.
type group struct {
	name string
	// ticks is the interval; 0 leaves it to the server, whose default is a minute.
	ticks float64
	rules []*rule
}

// rule is an alerting rule, and what it has to say.
type rule struct {
	name, expr string
	// ticks is for how long an alert is pending.
	ticks               float64
	labels, annotations map[string]string
	// result returns what the expression gives at a slot, given the newest state of all rules of the group: of the same slot for those before
	// this one, else of the slot before. The alerts have the labels, annotations and values that templates give them.
	result func(at int64, before map[string]state) []alert
}

type alert struct {
	labels, annotations map[string]string
	value               float64
	firing              bool
	activeAt, firedAt   int64
}

// key names an alert.
func key(labels map[string]string) string {
	text, _ := json.Marshal(labels) //nolint:errchkjson // sorted, and strings alone
	return string(text)
}

// state is what is known of a rule when a slot is evaluated: its active alerts by key.
type state struct {
	slot   int64 // 0 before the first
	failed bool
	active map[string]alert
}

// next returns the state in the slot after that of s.
func (s state) next(slot int64, hold time.Duration, found []alert) state {
	now := state{slot: slot, active: map[string]alert{}}
	for _, a := range found {
		k := key(a.labels)
		if _, twice := now.active[k]; twice {
			return state{slot: slot, failed: true, active: s.active}
		}
		a.activeAt = slot
		if old, ok := s.active[k]; ok {
			a.activeAt, a.firedAt, a.firing = old.activeAt, old.firedAt, old.firing
		}
		if !a.firing && slot-a.activeAt >= hold.Milliseconds() {
			a.firing, a.firedAt = true, slot
		}
		now.active[k] = a
	}
	return now
}

// histories returns the states of each rule by its name, from before the first slot on.
func (g *group) histories(slots []int64, tick time.Duration) map[string][]state {
	all := map[string][]state{}
	for _, r := range g.rules {
		all[r.name] = []state{{}}
	}
	before := map[string]state{}
	for _, slot := range slots {
		for _, r := range g.rules {
			h := all[r.name]
			s := h[len(h)-1].next(slot, times(tick, r.ticks), r.result(slot, before))
			all[r.name], before[r.name] = append(h, s), s
		}
	}
	return all
}

func times(tick time.Duration, ticks float64) time.Duration {
	return time.Duration(ticks * float64(tick))
}

// interval is that of the group's evaluation.
func (g *group) interval(tick time.Duration) time.Duration {
	if g.ticks == 0 {
		return time.Minute
	}
	return times(tick, g.ticks)
}

// marker is recorded by each group in each slot, before its alerts.
const marker = "evaluated"

// definition is the group as it is stored: JSON, which is YAML. The specification evaluates the present, not a minute ago.
func (g *group) definition(tick time.Duration) string {
	rules := []map[string]any{{"record": marker, "expr": "vector(1)", "labels": map[string]string{"of": g.name}}}
	for _, r := range g.rules {
		rules = append(rules, map[string]any{"alert": r.name, "expr": r.expr, "labels": r.labels, "annotations": r.annotations})
		if r.ticks > 0 {
			rules[len(rules)-1]["for"] = model.Duration(times(tick, r.ticks)).String()
		}
	}
	all := map[string]any{"name": g.name, "query_offset": "0s", "rules": rules}
	if g.ticks > 0 {
		all["interval"] = model.Duration(g.interval(tick)).String()
	}
	text, _ := json.Marshal(all) //nolint:errchkjson // strings alone
	return string(text)
}

const (
	resendDelay   = time.Minute
	resolvedFor   = 15 * time.Minute
	validForSends = 4 // so many may fail until an alert counts as resolved
)

// episode is an alert from when it fires until the same one is active again.
type episode struct {
	labels   string // as a key; the rule's name is one
	interval int64
	firedAt  int64
	// resolvedAt is 0 while it fires.
	resolvedAt int64
	// annotations are those of each slot in which it fires.
	annotations map[int64]string
	// firing and resolved are the slots after which an Alertmanager has to hear of it. The specification says once that an alert is sent again
	// after more than a minute, and once that a minute suffices: the second lists are for that.
	firing, resolved [2][]int64
}

// validFor is until when a firing alert counts as such, from the slot for which it was sent.
func (e *episode) validFor() int64 {
	return validForSends * max(resendDelay.Milliseconds(), e.interval)
}

// episodes returns what an Alertmanager has to hear of a rule.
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
				e.annotations[s.slot] = key(a.annotations)
				send(&e.firing, s.slot)
			}
		}
		for k, e := range last {
			if _, active := s.active[k]; active || s.failed {
				continue
			}
			if e.resolvedAt == 0 {
				e.resolvedAt = s.slot
			}
			if s.slot-e.resolvedAt <= resolvedFor.Milliseconds() {
				send(&e.resolved, s.slot)
			}
		}
	}
	return all
}

func send(lists *[2][]int64, slot int64) {
	for i, sent := range lists {
		if len(sent) == 0 || slot-sent[len(sent)-1] > resendDelay.Milliseconds()-int64(i) {
			lists[i] = append(sent, slot)
		}
	}
}

// script is a series that is written: from each tick of it on the value that follows, one sample in each tick.
type script struct {
	labels map[string]string
	steps  []step
}

type step struct {
	tick  int
	value float64
}

// gone is the value of a series that has ended.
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

// with returns the labels of both, the later winning.
func with(all ...map[string]string) map[string]string {
	result := map[string]string{}
	for _, m := range all {
		maps.Copy(result, m)
	}
	return result
}
