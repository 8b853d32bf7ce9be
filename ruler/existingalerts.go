package ruler

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// alertKeyFunc returns a hash function that has the same value for an alert and for its input series. It
// ignores the labels that the rule sets, so it needs no template. Several alerts can have the same key.
func alertKeyFunc(rule *rules.AlertingRule) func(labels.Labels) uint64 {
	ignored := []string{labels.AlertName}
	rule.Labels().Range(func(l labels.Label) { ignored = append(ignored, l.Name) })
	slices.Sort(ignored)

	var buf []byte
	return func(lset labels.Labels) (key uint64) {
		key, buf = lset.HashWithoutLabels(buf, ignored...)
		return key
	}
}

// existingAlertKeys counts the pending and firing alerts of a rule by their key. If the rule is not restored
// yet, it reads the alerts from their stored state.
func (e *evaluation) existingAlertKeys(ctx context.Context, rule *rules.AlertingRule) (map[uint64]int, error) {
	counts := map[uint64]int{}
	if !rule.Restored() {
		charge := e.accounts.NewCharge(e.tenant, memaccount.Queries)
		defer charge.Release()
		states, err := e.readStates(ctx, rule, &charge)
		for _, s := range states {
			counts[s.alertKey]++
		}
		return counts, err
	}

	keyOf := alertKeyFunc(rule)
	rule.ForEachActiveAlert(func(a *rules.Alert) {
		if a.State != rules.StateInactive {
			counts[keyOf(a.Labels)]++
		}
	})
	return counts, nil
}

// withoutNewAlerts removes the series that would create an alert. unmatched counts the existing alerts by
// their key. Both input and unmatched are modified.
//
// The series of the previous evaluation are matched first, because keys can be ambiguous. Another series can
// also continue an alert, for example if it returns within keep_firing_for or has another metric name.
func (e *evaluation) withoutNewAlerts(
	rule *rules.AlertingRule, input promql.Vector, unmatched map[uint64]int,
) promql.Vector {
	keyOf := alertKeyFunc(rule)
	known := func(s promql.Sample) bool {
		_, found := slices.BinarySearch(e.results.alertSeries, s.Metric.Hash())
		return found
	}
	for _, s := range input {
		if known(s) {
			unmatched[keyOf(s.Metric)]--
		}
	}

	kept := input[:0]
	for _, s := range input {
		if known(s) {
			kept = append(kept, s)
		} else if key := keyOf(s.Metric); unmatched[key] > 0 {
			unmatched[key]--
			kept = append(kept, s)
		}
	}
	clear(input[len(kept):])
	return kept
}
