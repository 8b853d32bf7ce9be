package app

import (
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
)

// TestScaleCallsPerRuleQuery starts 1,000 rule queries at once against 30 ingesters behind gRPC.
func TestScaleCallsPerRuleQuery(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	const queries = 1000
	tenants := 20
	if os.Getenv("SCALE_FULL") == "1" {
		tenants = 200
	}
	clock, log := func() time.Time { return replicaStart }, slog.New(slog.DiscardHandler)
	r := newReplicasPerZone(t, clock, 10)
	values := tenant.DefaultValues()
	values.MaxGlobalSeriesPerUser = 1000
	limits := tenant.StaticLimits(values)

	at := replicaStart.Add(10 * time.Minute)
	for id := range tenants {
		// Tenant 0 is written outside its shard, so only the tenant lists can find it.
		shard := r.ring.Shard(strconv.Itoa(max(id, 1)), 3)
		if id == 0 {
			require.NotEqual(t, r.ring.Shard("0", 3), shard)
		}
		for n, i := range r.zones {
			if shard[fmt.Sprint("ingester-", n)] {
				require.NoError(t, i.Push(t.Context(), strconv.Itoa(id), &ingesterapi.Batch{
					Series: []ingesterapi.Series{{Labels: labels.FromStrings("__name__", "m"), FloatsEnd: 1}},
					Floats: []ingesterapi.Float{{T: at.UnixMilli(), V: float64(id)}},
				}, &ingesterapi.PushResult{}))
			}
		}
	}
	q, err := querier.New(testConfig(t.TempDir()).Querier, querier.Options{}, r.fanout, r.fanout, nil,
		manifest.NewOwner(bucket.NewInMemory(), clock, log, nil), limits, clock, log, nil)
	require.NoError(t, err)

	callsPerQuery := func(queries int) float64 {
		r.calls.Store(0)
		var g errgroup.Group
		for n := range queries {
			g.Go(func() error {
				got, _, err := q.QueryRule(t.Context(), strconv.Itoa(n%tenants), nil, "m", at)
				if err == nil && (len(got) != 1 || got[0].F != float64(n%tenants)) {
					return fmt.Errorf("tenant %d: wrong result %v", n%tenants, got)
				}
				return err
			})
		}
		require.NoError(t, g.Wait())
		return float64(r.calls.Load()) / float64(queries)
	}
	unsharded := callsPerQuery(queries / 10)
	r.fanout.Shards = locallimits.ForShards(limits, r)
	sharded := callsPerQuery(queries)
	t.Logf("calls per query: %.1f with shards of three, %.1f without shards", sharded, unsharded)
	require.LessOrEqual(t, sharded, 5.0)
}
