package ruler

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/test/faketime"
)

// startLaggingClient sends each scrape of the series "level" with a delay, until the test ends.
func (w *testEnv) startLaggingClient(lag time.Duration) {
	go func() {
		for next := w.start; service.Wait(w.t.Context(), time.Until(next.Add(lag))) == nil; {
			w.scrape("late", next)
			w.distributor.tracker.Accepted(time.Now(), next.UnixMilli())
			next = next.Add(scrapeInterval)
		}
	}()
}

// recordedAfter returns the values of a recorded series after a time since the start of the test.
func (w *testEnv) recordedAfter(name string, after time.Duration) (values []float64) {
	q, err := w.db.Querier(w.start.Add(after).UnixMilli(), math.MaxInt64)
	require.NoError(w.t, err)
	defer q.Close()
	set := q.Select(context.Background(), false, nil, labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, name))
	for set.Next() {
		for it := set.At().Iterator(nil); it.Next() != chunkenc.ValNone; {
			_, v := it.At()
			values = append(values, v)
		}
	}
	require.NoError(w.t, set.Err())
	return values
}

func TestRecordingRulesWaitForLaggingClient(t *testing.T) {
	for lag, want := range map[time.Duration]float64{time.Minute: 6, 2 * time.Minute: 6, 5 * time.Minute: 0} {
		faketime.Test(t, func(t *testing.T) {
			w := newTestEnv(t)
			group := outageGroups(w)[0]
			group.Rules = []rulefmt.Rule{group.Rules[0], {Alert: "Now", Expr: "vector(1)"}}
			w.define(group)
			w.startLaggingClient(lag)
			m := w.startMember("a", w.dir())
			w.sleep(15 * time.Minute)

			values := w.recordedAfter("client:samples", lag+time.Minute)
			require.Greater(t, len(values), 15, lag)
			for _, v := range values {
				require.Equal(t, want, v, lag)
			}
			require.NotEmpty(t, w.recordedAfter("client:samples", 10*time.Minute), "an instant query finds the series")
			require.NotEmpty(t, w.recordedAfter("ALERTS", 13*time.Minute+30*time.Second), "alerting rules continue")
			require.Empty(t, w.firingSpans("DuramenRulesNotEvaluated"))
			require.False(t, m.ruler.Groups(testTenant)[0].outdated())
		})
	}
}

func TestRecordingRulesRetryDuringTemporaryGap(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.gaps = map[string][]string{
			"vector(1)": {incomplete.Temporary("of a test").Error()},
			"vector(2)": {incomplete.Warning("samples", "of data loss").Error()},
			"vector(3)": {incomplete.Temporary("of a long outage").Error()},
		}
		group := outageGroups(w)[0]
		group.Rules = []rulefmt.Rule{
			{Record: "temporary", Expr: "vector(1)"},
			{Record: "permanent", Expr: "vector(2)"},
			{Record: "long", Expr: "vector(3)"},
		}
		w.define(group)
		w.startMember("a", w.dir())
		w.sleep(2 * time.Minute)
		require.Empty(t, w.recordedAfter("temporary", -time.Hour))
		require.NotEmpty(t, w.recordedAfter("permanent", -time.Hour))

		w.mu.Lock()
		delete(w.gaps, "vector(1)")
		w.mu.Unlock()
		w.sleep(time.Minute)
		require.Len(t, w.recordedAfter("temporary", -time.Hour), len(w.recordedAfter("permanent", -time.Hour)))

		w.sleep(12 * time.Minute)
		require.NotEmpty(t, w.recordedAfter("long", 10*time.Minute), "alerts must not lose their input")
	})
}
