package querier

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

func TestQueryRule(t *testing.T) {
	p := newServerPair(t)
	for _, c := range []struct{ expr, want string }{
		{`sum by (job) (up)`, `{job="a"} => 1 @[1772366400000]`},
		{`vector(1)`, `{} => 1 @[1772366400000]`},
		{`1 + 1`, `{} => 2 @[1772366400000]`},
		{`no_such_series`, ``},
	} {
		got, _, err := p.querier.QueryRule(t.Context(), tenantID, nil, c.expr, now)
		require.NoError(t, err, c.expr)
		require.Equal(t, c.want, got.String())
	}
	requireNoneRunning(t, p.querier)
}

func TestQueryableOf(t *testing.T) {
	p := newServerPair(t)
	for _, ctx := range []context.Context{t.Context(), tenantContext(t, "another")} {
		from, err := p.querier.QueryableOf(tenantID).Querier(now.Add(-time.Minute).UnixMilli(), now.UnixMilli())
		require.NoError(t, err)
		set := from.Select(ctx, true, nil, labels.MustNewMatcher(labels.MatchEqual, labels.MetricName, "up"))
		require.Contains(t, querytest.Dump(t, set), `instance="2"`)
		values, _, err := from.LabelValues(ctx, "job", nil)
		require.NoError(t, err)
		require.Equal(t, []string{"a"}, values)
		names, _, err := from.LabelNames(ctx, nil)
		require.NoError(t, err)
		require.Contains(t, names, "job")
		require.NoError(t, from.Close())
	}
}
