package compactor

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/test/faketime"
)

// newSplitFixture returns a fixture that splits 30 series into 2 shards.
func newSplitFixture(t *testing.T) *fixture {
	w := newRollupFixture(t, bucket.NewInMemory())
	w.cfg.ShardSeries = 25
	return w
}

func TestShardLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, day := newSplitFixture(t), weeksAgo(3)
		expect := func(blocks, rollups int, seriesRanges uint64) {
			t.Helper()
			time.Sleep(3 * time.Hour)
			m, summarized := w.manifest("acme"), uint64(0)
			require.Empty(t, w.status("acme").LastError)
			require.Len(t, m.Blocks, blocks)
			require.Len(t, m.Rollups, rollups)
			require.Equal(t, 120*seriesRanges, w.check("acme"))
			for _, r := range m.Rollups {
				summarized += r.Samples
			}
			require.Equal(t, 120*seriesRanges, summarized)
		}

		w.ship("acme", 3, 30, day.Add(24*time.Hour))
		w.start()
		expect(2, 2, 30)

		first := w.ship("acme", 3, 30, day)[0]
		w.ship("acme", 3, 30, day.Add(2*time.Hour))
		expect(2+2, 2, 90)
		_, compacted := w.manifest("acme").CompactedIn(first.ULID)
		require.True(t, compacted)

		w.ship("acme", 1, 60, day.Add(4*time.Hour))
		expect(2+4, 4, 150)

		_, err := w.owner.Delete(t.Context(), "acme", manifest.Deletion{
			Selectors: []string{`up{instance!="host-001"}`}, MinTime: math.MinInt64, MaxTime: math.MaxInt64,
		})
		require.NoError(t, err)
		expect(2+4, 4, 4) // Four shards are empty.

		w.limits.setRetention("acme", time.Hour)
		expect(0, 0, 0)
	})
}

func TestMissingShardIsRebuiltFromUnsplitParents(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, listing := newSplitFixture(t), &missingBlock{}
		w.opts.Problems = listing
		w.ship("acme", 3, 30, midnight())
		w.start()
		time.Sleep(20 * time.Minute)
		gone := w.manifest("acme").Blocks[1].ULID
		require.NoError(t, block.Delete(t.Context(), w.bkt, "acme", gone))
		listing.id.Store(&gone)

		_, err := w.Run(t.Context(), "acme", true)
		require.NoError(t, err)
		require.Len(t, w.manifest("acme").Blocks, 2)
		require.Empty(t, w.manifest("acme").Lost)
		require.EqualValues(t, 30*120, w.check("acme"))
	})
}

func TestRebuildNeedsAllShards(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newSplitFixture(t)
		sources := w.ship("acme", 2, 30, midnight())
		w.start()
		time.Sleep(20 * time.Minute)
		shards := w.manifest("acme").Blocks
		empty := newFixture(t, bucket.NewInMemory()).owner // It has no readable manifest.
		rebuildWithout := func(b manifest.Block) *reconcile.RebuildResult {
			require.NoError(t, block.Delete(t.Context(), w.bkt, "acme", b.ULID))
			r, err := reconcile.Rebuild(t.Context(), w.bkt, empty, "acme", reconcile.RebuildOptions{})
			require.NoError(t, err)
			return r
		}

		r := rebuildWithout(sources[0])
		require.Len(t, r.Manifest.Blocks, 2)
		require.Len(t, r.Excluded, 1, "both shards together replace the other source")
		require.Empty(t, r.Manifest.Lost)

		_, listed := rebuildWithout(shards[0]).Manifest.Find(sources[1].ULID)
		require.True(t, listed, "one shard does not replace it")

		r = rebuildWithout(sources[1])
		require.Len(t, r.Excluded, 1)
		require.True(t, r.Excluded[0].Missing)
		require.Len(t, r.Manifest.Lost, 1)
		require.Equal(t, shards[0].MinTime, r.Manifest.Lost[0].MinTime)
		require.Equal(t, shards[0].MaxTime, r.Manifest.Lost[0].MaxTime)
	})
}

func TestRetentionRulesEraseSeriesFromShards(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.cfg.ShardSeries = 25
		w.ship("acme", 2, 30, weeksAgo(3))
		w.setRules(twoHosts, 0)
		w.start()
		require.Equal(t, 5+30, w.seriesAfter(6))
		require.Equal(t, 3+28, w.seriesAfter(24))
		require.Len(t, w.manifest("acme").Blocks, 1+2)
	})
}

func TestEmptyShardIsRepairedWithoutLoss(t *testing.T) {
	for _, lost := range [][]string{
		{block.IndexName}, {block.IndexName, block.SeriesIndexName, block.SegmentName(1), block.MetaName},
	} {
		faketime.Test(t, func(t *testing.T) {
			w, listing := newSplitFixture(t), &missingBlock{}
			w.opts.Problems = listing
			sources := w.ship("acme", 2, 30, midnight())
			_, err := w.owner.Delete(t.Context(), "acme", manifest.Deletion{
				Selectors: []string{`up{instance!="host-001"}`}, MinTime: math.MinInt64, MaxTime: math.MaxInt64,
			})
			require.NoError(t, err)
			w.start()
			time.Sleep(20 * time.Minute)

			shards := w.manifest("acme").Blocks
			empty := shards[slices.IndexFunc(shards, func(b manifest.Block) bool { return b.Series == 0 })].ULID
			for _, name := range lost {
				require.NoError(t, w.bkt.Delete(t.Context(), block.Key("acme", empty, name)))
			}
			if len(lost) > 1 { // The repair needs no parents either.
				for _, b := range sources {
					require.NoError(t, block.Delete(t.Context(), w.bkt, "acme", b.ULID))
				}
			}
			listing.id.Store(&empty)

			_, err = w.Run(t.Context(), "acme", true)
			require.NoError(t, err)
			require.Empty(t, w.manifest("acme").Lost)
			require.Len(t, w.manifest("acme").Blocks, 2)
			require.EqualValues(t, 120, w.check("acme"))
		})
	}
}

func TestShardsWithArchivedSourcesAreSplitFurther(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, day := newSplitFixture(t), weeksAgo(3)
		w.cfg.Interval = time.Hour
		w.cfg.ShardSeries = 400
		source := w.ship("acme", 200, 3, day)[0]
		w.ship("acme", 1, 450, day.Add(2*time.Hour))
		w.start()
		expect := func(shards, seriesRanges int) {
			t.Helper()
			time.Sleep(72 * time.Hour)
			added, err := w.owner.Add(t.Context(), "acme", source)
			require.NoError(t, err)
			require.True(t, added.Covered)

			m := w.manifest("acme")
			require.Len(t, m.Blocks, shards)
			for _, b := range m.Blocks {
				require.True(t, b.SourcesUnloaded())
			}
			m, err = m.WithSources(t.Context(), w.bkt, nil)
			require.NoError(t, err)
			_, compacted := m.CompactedIn(source.ULID)
			require.True(t, compacted)
			require.EqualValues(t, 120*seriesRanges, w.check("acme"))
		}

		expect(2, 3+450)
		w.ship("acme", 1, 900, day.Add(4*time.Hour))
		expect(4, 3+450+900)
	})
}
