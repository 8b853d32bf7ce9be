package ruler

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/test/faketime"
)

// deltaSet is an endless set of one series of deltas.
type deltaSet struct{ storage.ChunkSeriesSet }

func (deltaSet) Next() bool { return true }

func (deltaSet) At() storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{Lset: labels.FromStrings(labels.MetricName, "deltas", delta.Label, delta.Value)}
}

// readDeltas returns the error of a query that reads the metric "deltas".
func readDeltas(ctx context.Context) error {
	set := delta.Reject(ctx, deltaSet{storage.EmptyChunkSeriesSet()}, "")
	set.Next()
	return set.Err()
}

func TestRecordingRulesRejectSampledDeltas(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := outageGroups(w)[0]
		group.Rules = []rulefmt.Rule{
			{Record: "a", Expr: "sum(deltas)"},
			{Record: "b", Expr: "sum without (pod) (deltas)"},
			{Record: "c", Expr: "sum(rate(deltas[5m]))"},
			{Alert: "D", Expr: "sum(deltas) > 0"},
		}
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(3 * time.Minute)

		rules := m.ruler.Groups(testTenant)[0].Rules
		for i, health := range []string{"err", "err", "ok", "ok"} {
			require.Equal(t, health, rules[i].Health, group.Rules[i].Expr)
		}
		require.Contains(t, rules[0].LastError, "record their rate or increase")
	})
}
