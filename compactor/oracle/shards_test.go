package oracle

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
)

func TestShardedSelectReadsOnlyItsShards(t *testing.T) {
	w := newFixture(t, 2)
	defer w.close()
	w.shardSeries = 15
	w.putSlots(t, rand.New(rand.NewPCG(1, 1)),
		blockgen.ReplicatedOptions{Start: firstDay, Count: 1, Replicas: 2, Series: 40})
	p := w.start(t, w.bkt, "a")
	defer p.stop(t)
	require.NoError(t, w.compactAll(t.Context(), p))
	m := w.newest(t)
	require.Len(t, m.Blocks, 4)
	w.checkPrometheus(t, m)

	countSeries := func(m *manifest.Manifest, index, count uint64) (n int, _ error) {
		q, err := w.querier(m, nil, math.MinInt64)
		require.NoError(t, err)
		defer func() { require.NoError(t, q.Close()) }()
		hints := &storage.SelectHints{End: math.MaxInt64, ShardIndex: index, ShardCount: count}
		set := q.Select(t.Context(), true, hints, labels.MustNewMatcher(labels.MatchRegexp, "none", ".*"))
		for ; set.Next(); n++ {
			require.Equal(t, index, labels.StableHash(set.At().Labels())%count)
		}
		return n, set.Err()
	}

	labeled := &manifest.Manifest{}
	for _, b := range m.Blocks {
		b.Labels = map[string]string{"external": "x"}
		labeled.Blocks = append(labeled.Blocks, b)
	}
	for _, m := range []*manifest.Manifest{m, labeled} {
		for _, count := range []uint64{1, 2, 3, 4, 6, 16} {
			total := 0
			for index := range count {
				n, err := countSeries(m, index, count)
				require.NoError(t, err)
				total += n
			}
			require.Len(t, w.sent, total, "%d shards", count)
		}
	}

	require.NoError(t, block.Delete(t.Context(), w.bkt, tenantID, m.Blocks[0].ULID))
	for index := range uint64(8) {
		_, err := countSeries(m, index, 8)
		require.Equal(t, m.Blocks[0].QueryShard().Has(index), err != nil)
		_, err = countSeries(&manifest.Manifest{Blocks: m.Blocks[1:2]}, index, 8) // Most shards have no block.
		require.NoError(t, err)
	}
}
