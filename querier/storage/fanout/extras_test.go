package fanout

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func withTenant(t *testing.T) context.Context {
	t.Helper()
	return tenant.WithID(context.Background(), tenantID)
}

func TestLabelQueriesUseQuorum(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.setFault("a0", refuses)
		sq, err := w.querier.Queryable().Querier(began, began+10_000)
		require.NoError(t, err)
		values, _, err := sq.LabelValues(withTenant(t), "i", nil)
		require.NoError(t, err)
		require.Equal(t, []string{"0", "1", "2", "3", "4", "5"}, values)
		names, _, err := sq.LabelNames(withTenant(t), nil)
		require.NoError(t, err)
		require.Equal(t, []string{"__name__", "i"}, names)
		require.NoError(t, sq.Close())
	})
}

func TestExtrasCountReplicasOnce(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, began int64) {
		w.setFault("b1", refuses)
		found, err := w.fanout.Exemplars(withTenant(t), tenantID, 0, began+10_000)
		require.NoError(t, err)
		require.Len(t, found, 6)
		for _, r := range found {
			require.Len(t, r.Exemplars, 5)
		}
		metadata, err := w.fanout.Metadata(withTenant(t), tenantID, "m")
		require.NoError(t, err)
		require.Equal(t, []ingesterapi.Metadata{{Family: "m", Help: "m"}}, metadata)
		head, err := w.fanout.HeadStats(withTenant(t), tenantID, 1)
		require.NoError(t, err)
		require.Equal(t, ingesterapi.HeadStats{
			Series: 6, Chunks: 30, LabelPairs: 4, MinTime: 1, MaxTime: topListFactor,
			SeriesByMetric: []ingesterapi.Count{{Name: "m", Value: 6}}, SeriesByPair: []ingesterapi.Count{},
			ValuesByLabel: []ingesterapi.Count{{Name: "i", Value: 3}}, BytesByLabel: []ingesterapi.Count{},
		}, head)
		user, err := w.fanout.UserStats(withTenant(t), tenantID)
		require.NoError(t, err)
		require.Equal(t, ingesterapi.UserStats{Series: 6, SamplesPerSecond: 2}, user)

		all, err := w.fanout.Cardinality(withTenant(t), tenantID, nil, 0)
		require.NoError(t, err)
		require.Equal(t, ingesterapi.Cardinality{Series: 6, Labels: []ingesterapi.LabelCardinality{
			{Name: "__name__", ValueCount: 1},
		}}, all)
		named, err := w.fanout.Cardinality(withTenant(t), tenantID, []string{"__name__"}, 0)
		require.NoError(t, err)
		require.Equal(t, []ingesterapi.LabelCardinality{
			{Name: "__name__", ValueCount: 1, Series: 6, Values: []ingesterapi.Count{{Name: "m", Value: 6}}},
		}, named.Labels)

		w.setFault("c0", refuses)
		_, err = w.fanout.UserStats(withTenant(t), tenantID)
		require.ErrorContains(t, err, "ingester c0")
	})
}

// Statistics of a large head can take long, so the request must not use lightweightTimeout.
func TestHeadStatsMayExceedLightweightTimeout(t *testing.T) {
	withCluster(t, 3, 3, 1, func(t *testing.T, w *cluster, _ int64) {
		for _, n := range w.nodes {
			n.delay = func() time.Duration { return 2 * lightweightTimeout }
		}
		_, err := w.fanout.HeadStats(withTenant(t), tenantID, 1)
		require.NoError(t, err)
	})
}

// With four zones and three replicas, each zone has 75% of the series.
func TestStatsWithMoreZonesThanReplicas(t *testing.T) {
	withCluster(t, 3, 4, 1, func(t *testing.T, w *cluster, _ int64) {
		user, err := w.fanout.UserStats(withTenant(t), tenantID)
		require.NoError(t, err)
		require.InDelta(t, 6, user.Series, 1)
	})
}

func TestMergedExemplarsAreDistinctAndInOrder(t *testing.T) {
	a, b := labels.FromStrings("__name__", "a"), labels.FromStrings("__name__", "b")
	e := func(t int64, v float64) exemplar.Exemplar { return exemplar.Exemplar{Ts: t, Value: v, HasTs: true} }
	first := []exemplar.Exemplar{e(1, 1), e(3, 3)}
	got := mergeExemplars([]exemplar.QueryResult{
		{SeriesLabels: b, Exemplars: []exemplar.Exemplar{e(1, 1)}},
		{SeriesLabels: a, Exemplars: first},
		{SeriesLabels: a, Exemplars: []exemplar.Exemplar{e(1, 1), e(2, 2), e(3, 4)}},
	})
	require.Equal(t, []exemplar.QueryResult{
		{SeriesLabels: a, Exemplars: []exemplar.Exemplar{e(1, 1), e(2, 2), e(3, 3), e(3, 4)}},
		{SeriesLabels: b, Exemplars: []exemplar.Exemplar{e(1, 1)}},
	}, got)
	require.Equal(t, []exemplar.Exemplar{e(1, 1), e(3, 3)}, first, "the input must not be modified")
	require.Equal(t, []exemplar.QueryResult{}, mergeExemplars(nil))
}

func TestMergedMetadataHasTheLatestFirst(t *testing.T) {
	m := func(family, help string) ingesterapi.Metadata {
		return ingesterapi.Metadata{Family: family, Help: help}
	}
	require.Equal(t, []ingesterapi.Metadata{m("a", "new"), m("a", "newer"), m("a", "old"), m("b", "x")},
		mergeMetadata([][]ingesterapi.Metadata{
			{m("a", "new"), m("a", "old"), m("b", "x")}, {m("a", "newer"), m("a", "new")}, {m("a", "new")},
		}))
}
