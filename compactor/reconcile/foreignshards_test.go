package reconcile

import (
	"testing"

	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// sized describes a block with 10 samples per series. If shard is not empty, the block is a shard of Mimir.
func sized(n int, shard string, series uint64, sources ...int) spec {
	s := spec{n: n, sources: sources, change: func(m *block.Meta) {
		m.Stats = tsdb.BlockStats{NumSeries: series, NumChunks: series, NumSamples: 10 * series}
	}}
	if shard != "" {
		s.labels = map[string]string{"__compactor_shard_id__": shard}
	}
	return s
}

func TestSourceStaysListedWhileForeignShardIsMissing(t *testing.T) {
	for name, tt := range map[string]struct {
		source, shard uint64
		missing       bool
	}{
		"fewer samples":       {source: 5, shard: 3, missing: true},
		"too large for empty": {source: 1000, shard: 1500, missing: true}, // The split had further sources.
		"empty shard":         {source: 5, shard: 5},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.add(sized(0, "", tt.source))
			f.put(sized(10, "1_of_2", tt.shard, 0))
			mark(t, f.bkt, 0)
			f.advance(2 * unreplacedWait)
			if tt.missing {
				f.requireListed(0, 10)
				require.Empty(t, f.scan().Lost, "the source has all series")
				f.put(sized(11, "2_of_2", 2, 0))
			}
			m := f.scan()
			require.NotContains(t, listed(m), id(0))
			require.Empty(t, m.Lost)
		})
	}
}

func TestScanRecordsGapWhileForeignShardIsMissing(t *testing.T) {
	for name, tt := range map[string]struct {
		blocks  []spec // Block 0 is marked for deletion.
		missing bool
	}{
		"large shard":        {[]spec{sized(10, "1_of_2", 1000, 0)}, true},
		"small known source": {[]spec{sized(0, "", 5), sized(10, "1_of_2", 3, 0)}, true},
		"empty shard":        {[]spec{sized(0, "", 5), sized(10, "1_of_2", 5, 0)}, false},
		"small shard":        {[]spec{sized(10, "1_of_2", 5, 0)}, false},
		"unfinished split":   {[]spec{sized(1, "", 2000), sized(10, "1_of_2", 1000, 1)}, false},
		"small source in one shard": {
			[]spec{sized(10, "1_of_2", 1000, 0, 1), sized(11, "2_of_2", 1000, 0)}, false,
		},
		"other shard count": {[]spec{
			sized(10, "1_of_2", 1000, 0), sized(11, "1_of_3", 700, 0), sized(12, "2_of_3", 700, 0),
			sized(13, "3_of_3", 700, 0),
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for _, s := range tt.blocks {
				f.put(s)
				if s.n == 0 {
					mark(t, f.bkt, 0)
				}
				f.scan()
			}
			require.Equal(t, tt.missing, len(f.scan().Lost) > 0)
			if !tt.missing {
				return
			}

			r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{Force: true})
			require.NoError(t, err)
			require.Equal(t, []int64{0, 2}, lostHours(r.Manifest))

			f.put(sized(11, "2_of_2", 2, 0))
			require.Empty(t, f.scan().Lost)
		})
	}
}

func TestCompactionDoesNotHideMissingForeignShard(t *testing.T) {
	f := newFixture(t)
	f.put(sized(10, "1_of_2", 1000, 0))
	f.put(sized(11, "2_of_2", 1000, 0))
	f.put(sized(12, "1_of_2", 1000, 1))
	f.put(sized(14, "1_of_2", 1000, 2))
	f.put(sized(15, "2_of_2", 1000, 2))
	require.Equal(t, []int64{2, 4}, lostHours(f.scan()))

	merged := sized(20, "2_of_2", 1000, 0, 2)
	merged.writer = compactor
	_, err := f.o.Swap(t.Context(), testTenant,
		manifest.Change{Add: []manifest.Block{putBlock(t, f.bkt, merged)}, Replace: ids(11, 15)})
	require.NoError(t, err)
	require.Equal(t, []int64{2, 4}, lostHours(f.scan()))

	f.put(sized(13, "2_of_2", 1000, 1))
	require.Empty(t, f.scan().Lost)
}

func TestSourceStaysListedAfterCompactionOfOtherShard(t *testing.T) {
	f := newFixture(t)
	f.add(sized(0, "", 1000))
	f.put(sized(10, "1_of_2", 500, 0))
	f.put(sized(12, "1_of_2", 500, 1))
	f.put(sized(13, "2_of_2", 500, 1))
	mark(t, f.bkt, 0)
	f.advance(2 * unreplacedWait)
	f.requireListed(0, 10, 12, 13)

	merged := sized(20, "1_of_2", 500, 0, 1)
	merged.writer = compactor
	_, err := f.o.Swap(t.Context(), testTenant,
		manifest.Change{Add: []manifest.Block{putBlock(t, f.bkt, merged)}, Replace: ids(10, 12)})
	require.NoError(t, err)
	f.advance(2 * unreplacedWait)
	require.Contains(t, listed(f.scan()), id(0))
}

func TestSeriesDeletionNeitherCausesNorEndsGapOfForeignShard(t *testing.T) {
	f := newFixture(t)
	f.put(sized(10, "1_of_2", 1000, 0))
	f.put(sized(11, "2_of_2", 1000, 0))
	f.put(sized(12, "1_of_2", 1000, 2))
	require.Equal(t, []int64{4, 6}, lostHours(f.scan()))

	// The deletion has emptied one shard, and the job for the other shard has not run yet.
	deletion := f.deleteSeries()
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(11), Applied: []uint64{deletion}})
	require.NoError(t, err)
	require.Equal(t, []int64{4, 6}, lostHours(f.scan()))
}
