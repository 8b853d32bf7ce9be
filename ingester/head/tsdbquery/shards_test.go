package tsdbquery

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
)

func TestShardedSelectUsesCachedHashes(t *testing.T) {
	block := writeBlock(t)
	files, err := openBlockFiles(block.Dir())
	require.NoError(t, err)
	defer func() { require.NoError(t, files.close()) }()
	index, err := block.Index()
	require.NoError(t, err)
	defer func() { require.NoError(t, index.Close()) }()

	countSeries := func(shard, count uint64) (n int) {
		q := &tsdbQuerier{parts: []part{{source: &source{
			IndexReader: index, block: block, files: files, cache: &selectionCache{},
		}}}}
		hints := &storage.SelectHints{End: math.MaxInt64, ShardIndex: shard, ShardCount: count}
		all := []*labels.Matcher{labels.MustNewMatcher(labels.MatchNotEqual, "i", "")}
		set := q.Select(t.Context(), true, hints, all...)
		for ; set.Next(); n++ {
			require.Equal(t, shard, labels.StableHash(set.At().Labels())%count)
		}
		require.NoError(t, set.Err())
		return n
	}
	var empty uint64 // a shard of the last count
	for _, count := range []uint64{2, 1, 3, 64, 256, cachedShards} {
		total := 0
		for shard := range count {
			n := countSeries(shard, count)
			if total += n; n == 0 {
				empty = shard
			}
		}
		require.Equal(t, 64, total, "%d shards", count)
	}

	files.index = nil // Decoding any series would now fail.
	require.Zero(t, countSeries(empty, cachedShards))
}
