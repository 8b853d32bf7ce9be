package backtest

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

const (
	// maxFirings keeps the response small enough for a browser.
	maxFirings = 100_000
	// alertBytes is the memory of an alertState with its AlertingRule, without the labels.
	alertBytes = 1500
	// periodBytes is the memory of a Period in a growing slice and in the response.
	periodBytes = 150 + 120*rulememory.ResponseCopies
)

// alertState is the state of one label set.
//
// Each active alert has its own AlertingRule, which runs only if the alert's condition changes or a duration
// ends. A shared AlertingRule would take microseconds for every alert at every step.
type alertState struct {
	Alert

	rule    *rules.AlertingRule // nil while the alert is inactive
	seenAt  time.Time           // the latest evaluation whose result had the alert
	present bool                // the input of the rule's latest run
	firing  bool
	due     time.Time // the end of "for" or "keep_firing_for"; zero if neither is running
}

// alertSet tracks the alerts of one rule over consecutive evaluations.
type alertSet struct {
	hold, keepFiring time.Duration
	memory           *meter

	byLabels map[string]*alertState
	active   []*alertState
	added    []*alertState // the alerts that prune has not seen firing yet
	firings  int
}

func stateBytes(lset labels.Labels) int64 {
	return alertBytes + 2*rulememory.HeapBytes(lset.ByteSize())
}

// get returns the state of a label set. The result is valid until the next call of prune.
func (s *alertSet) get(lset labels.Labels) (*alertState, error) {
	key := string(lset.Bytes(nil))
	a := s.byLabels[key]
	if a == nil {
		if err := s.memory.add(stateBytes(lset)); err != nil {
			return nil, err
		}
		a = &alertState{Alert: Alert{Labels: lset.Copy()}}
		s.byLabels[key] = a
		s.added = append(s.added, a)
	}
	return a, nil
}

// prune removes the inactive alerts that have never fired.
func (s *alertSet) prune() {
	s.added = slices.DeleteFunc(s.added, func(a *alertState) bool {
		if a.rule == nil && len(a.Periods) == 0 {
			delete(s.byLabels, string(a.Labels.Bytes(nil)))
			s.memory.free(stateBytes(a.Labels))
		}
		return a.rule == nil || len(a.Periods) > 0
	})
}

// advance applies one evaluation whose result has the given alerts. If it returns
// rules.ErrDuplicateAlertLabelSet, all alerts keep their state.
func (s *alertSet) advance(ctx context.Context, at time.Time, result []*alertState) error {
	for _, a := range result {
		if a.seenAt.Equal(at) {
			return rules.ErrDuplicateAlertLabelSet
		}
		a.seenAt = at
	}
	for _, a := range result {
		if a.rule == nil {
			none := labels.EmptyLabels()
			a.rule = rules.NewAlertingRule("", &parser.NumberLiteral{}, s.hold, s.keepFiring, none, none, none, "",
				false, slog.New(slog.DiscardHandler))
			s.active = append(s.active, a)
		}
	}

	for _, a := range s.active {
		present, isDue := a.seenAt.Equal(at), !a.due.IsZero() && !at.Before(a.due)
		if present != a.present || isDue {
			a.present = present
			if err := s.evaluate(ctx, at, a); err != nil {
				return err
			}
		}
	}
	s.active = slices.DeleteFunc(s.active, func(a *alertState) bool { return a.rule == nil })
	return nil
}

// evaluate runs the AlertingRule of one alert, and records a change of its state.
func (s *alertSet) evaluate(ctx context.Context, at time.Time, a *alertState) error {
	var input promql.Vector
	if a.present {
		input = promql.Vector{{}}
	}
	query := func(context.Context, string, time.Time) (promql.Vector, error) { return input, nil }
	if _, err := a.rule.Eval(ctx, 0, at, query, nil, 0); err != nil {
		return err
	}
	var current rules.Alert
	a.rule.ForEachActiveAlert(func(alert *rules.Alert) { current = *alert })

	a.due = time.Time{}
	switch current.State {
	case rules.StatePending:
		a.due = current.ActiveAt.Add(s.hold)
	case rules.StateFiring:
		if !current.KeepFiringSince.IsZero() {
			a.due = current.KeepFiringSince.Add(s.keepFiring)
		}
		if !a.firing {
			return s.addPeriod(a, Period{ActiveAt: current.ActiveAt, FiredAt: current.FiredAt})
		}
	default:
		if a.firing {
			a.Periods[len(a.Periods)-1].ResolvedAt = current.ResolvedAt
		}
		a.rule, a.firing = nil, false
	}
	return nil
}

func (s *alertSet) addPeriod(a *alertState, p Period) error {
	if s.firings++; s.firings > maxFirings {
		return errkind.New(errkind.Unprocessable, "rule would have fired more than %d times by %s; use a shorter "+
			"time range or a stricter condition", maxFirings, p.FiredAt.Format(time.RFC3339))
	}
	size := int64(periodBytes)
	if len(a.Periods) == 0 {
		size += rulememory.ResponseCopies * rulememory.LabelsJSONBytes(a.Labels)
	}
	a.firing = true
	a.Periods = append(a.Periods, p)
	return s.memory.add(size)
}

// fired returns the alerts that have fired, sorted by labels. The result is never nil.
func (s *alertSet) fired() []Alert {
	all := []Alert{}
	for _, a := range s.byLabels {
		if len(a.Periods) > 0 {
			all = append(all, a.Alert)
		}
	}
	slices.SortFunc(all, func(a, b Alert) int { return labels.Compare(a.Labels, b.Labels) })
	return all
}
