package ruler

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/test/faketime"
)

// warningQuerier returns a warning and no series.
type warningQuerier struct {
	storage.Querier

	warning error
}

func (q warningQuerier) Select(context.Context, bool, *storage.SelectHints, ...*labels.Matcher) storage.SeriesSet {
	return warningSet{storage.EmptySeriesSet(), q.warning}
}

type warningSet struct {
	storage.SeriesSet

	warning error
}

func (s warningSet) Warnings() annotations.Annotations { return annotations.New().Add(s.warning) }

func TestRulesContinueWithIncompleteDataAndReportIt(t *testing.T) {
	gap := incomplete.Warning("samples", "of a test")
	for source, expr := range map[string]string{"expression": "vector(1)", "template": "vector(2)", "state": ""} {
		faketime.Test(t, func(t *testing.T) {
			w := newTestEnv(t)
			w.gaps = map[string][]string{expr: {gap.Error()}}
			if source == "state" {
				w.stateGap = gap
			}
			group := outageGroups(w)[0]
			group.Rules = []rulefmt.Rule{{
				Alert: "A", Expr: "vector(1)",
				Annotations: map[string]string{"a": `{{ query "vector(2)" | first | value }}`},
			}}
			w.define(group)
			m := w.startMember("a", w.dir())
			w.sleep(3 * time.Minute)

			require.Len(t, w.firingSpans("A"), 1, source)
			require.Zero(t, testutil.ToFloat64(m.ruler.metrics.retries), source)
			require.Positive(t, testutil.ToFloat64(m.ruler.metrics.incomplete), source)
			rule := m.ruler.Groups(testTenant)[0].Rules[0]
			if source == "state" {
				require.Equal(t, "ok", rule.Health, "only the first evaluation reads the state")
				return
			}
			require.Equal(t, "err", rule.Health, source)
			require.Contains(t, rule.LastError, gap.Error(), source)
		})
	}
}

// Version 0.2.0 stored rules with any number of labels.
func TestRuleWithTooManyLabelsFiresAndReportsThem(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := outageGroups(w)[0]
		group.Labels = map[string]string{}
		for i := range 64 {
			group.Labels[fmt.Sprint("l", i)] = "v"
		}
		group.Rules = []rulefmt.Rule{
			{Alert: "A", Expr: "vector(1)", Labels: map[string]string{"z": "v"}}, {Alert: "B", Expr: "vector(1)"},
		}
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(3 * time.Minute)

		require.Len(t, w.firingSpans("A"), 1)
		rules := m.ruler.Groups(testTenant)[0].Rules
		require.Contains(t, rules[0].LastError, "65 labels")
		require.Equal(t, []string{"err", "ok"}, []string{rules[0].Health, rules[1].Health})
	})
}
