package usageseries

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

func newHead(t testing.TB) *tsdb.Head {
	t.Helper()
	opts := tsdb.DefaultHeadOptions()
	opts.ChunkDirRoot = t.TempDir()
	head, err := tsdb.NewHead(nil, nil, nil, nil, opts, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, head.Close()) })
	// Without Init, concurrent appends leave the postings unsorted, and matchers select the wrong series.
	require.NoError(t, head.Init(math.MinInt64))
	return head
}

// newRecorder connects src to the head. By default, it owns the slice of the tenant "a", and has no clients.
func newRecorder(head *tsdb.Head, src Sources) *Recorder {
	src.Storage = head
	src.Stored = storage.QueryableFunc(func(mint, maxt int64) (storage.Querier, error) {
		return tsdb.NewBlockQuerier(tsdb.NewRangeHead(head, mint, maxt), mint, maxt)
	})
	if src.IsOwner == nil {
		src.IsOwner = func(slice int) bool { return slice == tenant.SliceOf("a") }
	}
	if src.Health == nil {
		src.Health = func(context.Context, int) datahealth.Observation { return datahealth.Observation{} }
	}
	return New(src, slog.New(slog.DiscardHandler), nil)
}

// stored returns the samples of one metric, by label set and timestamp.
func stored(t *testing.T, head *tsdb.Head, name string) map[string]map[int64]float64 {
	t.Helper()
	q, err := tsdb.NewBlockQuerier(head, math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	defer q.Close()
	all := map[string]map[int64]float64{}
	set := q.Select(t.Context(), false, &storage.SelectHints{Start: 0, End: math.MaxInt64},
		labels.MustNewMatcher(labels.MatchEqual, "__name__", name))
	for set.Next() {
		samples := map[int64]float64{}
		for it := set.At().Iterator(nil); it.Next() != chunkenc.ValNone; {
			at, v := it.At()
			samples[at] = v
		}
		all[labels.NewBuilder(set.At().Labels()).Del("__name__").Labels().String()] = samples
	}
	require.NoError(t, set.Err())
	return all
}

// TestMinutesAreRecordedOnceOrSkipped runs two recorders that both consider themselves the owner.
func TestMinutesAreRecordedOnceOrSkipped(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		head, start := newHead(t), time.Now()
		var incomplete, owner atomic.Bool
		src := Sources{
			IsOwner:    func(slice int) bool { return owner.Load() && slice == 1 },
			UsageLabel: func(string) string { return "" },
			Usage: func(context.Context, int) ([]*usage.Tenant, error) {
				if incomplete.Load() {
					partial := usage.Tenant{Tenant: "a", ActiveSeries: 1, SamplesPerSecond: 9, IngestionRate: 10}
					return []*usage.Tenant{&partial}, errors.New("a member is unreachable")
				}
				return []*usage.Tenant{
					{Tenant: "a", ActiveSeries: 7, MaxSeries: 10}, {Tenant: "b", ActiveSeries: 3},
				}, nil
			},
		}
		var r *Recorder
		for range 2 {
			r = newRecorder(head, src)
			go r.Run(t.Context())
		}
		for minute := range 4 {
			owner.Store(minute != 1)
			incomplete.Store(minute == 2)
			time.Sleep(time.Minute)
		}
		synctest.Wait()

		first, last := start.UnixMilli(), start.Add(3*time.Minute).UnixMilli()
		require.Equal(t, map[string]map[int64]float64{
			`{tenant="a"}`: {first: 7, last: 7}, `{tenant="b"}`: {first: 3, last: 3},
		}, stored(t, head, "duramen_usage_active_series"))
		require.Len(t, stored(t, head, "duramen_usage_active_series_limit"), 1)
		require.Empty(t, stored(t, head, "duramen_usage_stored_bytes"))
		require.Len(t, stored(t, head, "duramen_usage_partial_samples_per_second"), 1)
		require.Zero(t, testutil.ToFloat64(r.healthFailures))
		require.InDelta(t, 3, testutil.ToFloat64(r.minutes), 0)
		require.InDelta(t, 1, testutil.ToFloat64(r.failures), 0)
	})
}

func TestSizeIsRepeatedWhileItsCompactorIsUnreachable(t *testing.T) {
	head := newHead(t)
	for i, c := range []struct {
		tenants []*usage.Tenant
		err     error
	}{
		{[]*usage.Tenant{{Tenant: "a", Blocks: 1, SizeBytes: 7}}, nil},
		{nil, usage.ErrSizesMissing},
		{[]*usage.Tenant{{Tenant: "a", ActiveSeries: 3}}, usage.ErrSizesMissing},
		{[]*usage.Tenant{{Tenant: "a", Blocks: 1, SizeBytes: 9}}, usage.ErrSizesMissing},
		{nil, nil},
	} {
		require.NoError(t, newRecorder(head, Sources{
			UsageLabel: func(string) string { return "" },
			Usage:      func(context.Context, int) ([]*usage.Tenant, error) { return c.tenants, c.err },
			Deletions:  func(context.Context) (map[string]tenantdeletion.Mark, error) { return nil, nil },
		}).Record(t.Context(), time.UnixMilli(int64(i+1)*60_000)))
	}
	require.Equal(t, map[int64]float64{60_000: 7, 120_000: 7, 180_000: 7, 240_000: 9},
		stored(t, head, "duramen_usage_stored_bytes")[`{tenant="a"}`])
	require.InDelta(t, 3, stored(t, head, "duramen_usage_active_series")[`{tenant="a"}`][180_000], 0)
}

func TestAttributedSeriesAddUpToTotal(t *testing.T) {
	head, minute := newHead(t), time.UnixMilli(60_000)
	teams := ingesterapi.Cardinality{Series: 40, Labels: []ingesterapi.LabelCardinality{{Name: "team"}}}
	for i := range uint64(150) {
		count := ingesterapi.Count{Name: fmt.Sprint(i + 1), Value: i + 1}
		teams.Labels[0].Values = append(teams.Labels[0].Values, count)
		teams.Series += i + 1
	}
	err := newRecorder(head, Sources{
		UsageLabel: func(string) string { return "team" },
		Usage: func(context.Context, int) ([]*usage.Tenant, error) {
			return []*usage.Tenant{{Tenant: "broken", ActiveSeries: 1}, {Tenant: "a", ActiveSeries: teams.Series}}, nil
		},
		CountByLabel: func(_ context.Context, id, _ string) (ingesterapi.Cardinality, error) {
			if id == "broken" {
				return ingesterapi.Cardinality{}, errors.New("corrupt")
			}
			return teams, nil
		},
	}).Record(t.Context(), minute)
	require.ErrorContains(t, err, "tenant broken")

	got := stored(t, head, "duramen_usage_attributed_series")
	require.Len(t, got, maxValues+1)
	require.Equal(t, map[int64]float64{60_000: 51}, got[`{label="team", tenant="a", value="51"}`])
	require.Equal(t, map[int64]float64{60_000: 40 + 50*51/2}, got[`{label="team", tenant="a"}`])
}

func TestAttributedSeriesThatDisappearAreMarkedStale(t *testing.T) {
	head := newHead(t)
	var label, team string
	r := newRecorder(head, Sources{
		UsageLabel: func(string) string { return label },
		Usage: func(context.Context, int) ([]*usage.Tenant, error) {
			return []*usage.Tenant{{Tenant: "a", ActiveSeries: 5}}, nil
		},
		CountByLabel: func(context.Context, string, string) (ingesterapi.Cardinality, error) {
			if team == "" {
				return ingesterapi.Cardinality{}, errors.New("unreachable")
			}
			values := []ingesterapi.Count{{Name: team, Value: 5}}
			return ingesterapi.Cardinality{Series: 5, Labels: []ingesterapi.LabelCardinality{{Values: values}}}, nil
		},
	})
	for i, minute := range [][2]string{{"team", "x"}, {"team", ""}, {"team", "y"}, {"", "y"}, {"", "y"}} {
		label, team = minute[0], minute[1]
		err := r.Record(t.Context(), time.UnixMilli(int64(i)))
		require.Equal(t, team == "", err != nil, "minute %d: %v", i, err)
	}

	got := map[string]string{}
	for series, samples := range stored(t, head, "duramen_usage_attributed_series") {
		got[series] = fmt.Sprint(samples)
		for _, v := range samples {
			require.Equal(t, math.IsNaN(v), value.IsStaleNaN(v))
		}
	}
	require.Equal(t, map[string]string{
		`{label="team", tenant="a", value="x"}`: "map[0:5 2:NaN]",
		`{label="team", tenant="a", value="y"}`: "map[2:5 3:NaN]",
		`{label="team", tenant="a"}`:            "map[0:0 2:0 3:NaN]",
	}, got)
}

func TestHealthFailureIsNotCountedAsBillingGap(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r := newRecorder(newHead(t), Sources{
			Usage: func(context.Context, int) ([]*usage.Tenant, error) { return nil, nil },
		})
		r.src.Stored = storage.QueryableFunc(func(int64, int64) (storage.Querier, error) {
			return nil, errors.New("unavailable")
		})
		go r.Run(t.Context())
		time.Sleep(time.Minute)
		synctest.Wait()
		require.InDelta(t, 1, testutil.ToFloat64(r.healthFailures), 0)
		require.Zero(t, testutil.ToFloat64(r.failures))
	})
}

func TestLongUsageLabelValuesCountInRemainder(t *testing.T) {
	head, longest := newHead(t), strings.Repeat("x", 256)
	require.NoError(t, newRecorder(head, Sources{
		UsageLabel: func(string) string { return "team" },
		Usage: func(context.Context, int) ([]*usage.Tenant, error) {
			return []*usage.Tenant{{Tenant: "a", ActiveSeries: 5}}, nil
		},
		CountByLabel: func(context.Context, string, string) (ingesterapi.Cardinality, error) {
			values := []ingesterapi.Count{{Name: longest, Value: 2}, {Name: longest + "x", Value: 3}}
			return ingesterapi.Cardinality{Series: 5, Labels: []ingesterapi.LabelCardinality{{Values: values}}}, nil
		},
	}).Record(t.Context(), time.UnixMilli(0)))

	require.Equal(t, map[string]map[int64]float64{
		`{label="team", tenant="a", value="` + longest + `"}`: {0: 2},
		`{label="team", tenant="a"}`:                          {0: 3},
	}, stored(t, head, "duramen_usage_attributed_series"))
}
