package compactor

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
)

// runOnce starts a new compactor, runs all jobs of the tenant acme and stops the compactor.
func runOnce(t *testing.T, bkt bucket.Bucket, ahead time.Duration, shardSeries int) *fixture {
	t.Helper()
	w := newFixture(t, bkt)
	w.runner.merge, w.repairer.repair = w.runner.mergeBlocks, w.repairer.repairBlock
	w.cfg.Interval, w.cfg.CorruptBlockRetention, w.cfg.ShardSeries = 0, repair.DefaultKeep, shardSeries
	w.opts.RewriteDelay = 0
	w.clockSkew.Store(int64(ahead))
	s := w.Service()
	require.NoError(t, s.Start(t.Context()))
	_, err := w.Run(t.Context(), "acme", true)
	require.NoError(t, errors.Join(err, s.Stop()))
	return w
}

// putOldDay lists 12 blocks for the tenant acme.
func putOldDay(t *testing.T, bkt bucket.Bucket) (ledger, []manifest.Block) {
	w, all := newFixture(t, bkt), ledger{}
	day := time.Now().Truncate(24 * time.Hour).Add(-72 * time.Hour).UnixMilli()
	for slot := day; slot < day+12*slotMillis; slot += slotMillis {
		o := blockgen.Options{ULID: newULID(slot), MinTime: slot, MaxTime: slot + slotMillis, SeriesIndex: true}
		b, err := blockgen.Build(o, slotSeries(t, slot, 0, all))
		require.NoError(t, err)
		require.NoError(t, b.Put(t.Context(), bkt, "acme"))
		_, err = w.owner.Add(t.Context(), "acme", b.Entry)
		require.NoError(t, err)
	}
	return all, w.manifest("acme").Blocks
}

// flipStored corrupts the first chunk of each block. A second call undoes the change.
func flipStored(t *testing.T, bkt bucket.Bucket, blocks ...manifest.Block) {
	for _, b := range blocks {
		key := block.Key("acme", b.ULID, block.SegmentName(1))
		data := []byte(buckettest.Get(t, bkt, key))
		data[30] ^= 1
		buckettest.Put(t, bkt, key, string(data))
	}
}

func (w *fixture) restoreQuarantined(id ulid.ULID) error {
	return repair.Restore(w.t.Context(), w.mergeConfig(), w.bkt, w.owner,
		repair.RestoreRequest{Tenant: "acme", Block: id, Writer: w.opts.Writer, ULID: ulid.Make()})
}

func TestFaultyReadsRemoveNoBlock(t *testing.T) {
	for _, noChecksums := range []bool{false, true} {
		bkt := bucket.NewInMemory()
		all, blocks := putOldDay(t, bkt)
		w := runOnce(t, &faultbucket.Distorted{
			Bucket: bkt, Keys: "/chunks/", Change: func(data []byte, _ int64) { clear(data) }, NoChecksums: noChecksums,
		}, 0, 0)
		require.Equal(t, blocks, w.manifest("acme").Blocks)
		require.ErrorContains(t, w.CheckRepairs(), "0 block repairs lost samples")

		m := runOnce(t, bkt, 0, 0).manifest("acme")
		require.Equal(t, all, samplesOf(t, bkt, m))
		require.Empty(t, m.Lost)
		_, err := w.owner.Refresh(t.Context(), "acme")
		require.NoError(t, err)
		w.scanner.scan(t.Context(), w.tenants.track("acme"))
		require.NoError(t, w.CheckRepairs())
	}
}

func TestLimitOnLossyRepairsSurvivesRestart(t *testing.T) {
	bkt := bucket.NewInMemory()
	_, blocks := putOldDay(t, bkt)
	flipStored(t, bkt, blocks...)
	var w *fixture
	for range 2 {
		w = runOnce(t, bkt, 0, 0)
		require.Len(t, readReports(t, bkt, "acme"), 3)
		require.ErrorContains(t, w.CheckRepairs(), "3 block repairs lost samples")
	}
	require.ErrorIs(t, w.repairer.allowLoss(t.Context(), "other", ulid.Make(), 0), repair.ErrNeedsOperator)

	m := w.manifest("acme")
	require.NoError(t, repair.Accept(t.Context(), w.owner, m, repair.Unreviewed(m)[0]))
	runOnce(t, bkt, 0, 0)
	require.Len(t, readReports(t, bkt, "acme"), 4)
}

func TestRestoreKeepsOldDeletions(t *testing.T) {
	const later = manifest.RememberDeletions + 24*time.Hour
	bkt := bucket.NewInMemory()
	all, blocks := putOldDay(t, bkt)
	flipStored(t, bkt, blocks[0])
	w := runOnce(t, bkt, 0, 0)
	_, err := w.owner.Delete(t.Context(), "acme", manifest.Deletion{Selectors: []string{"own"}, MaxTime: 1 << 60})
	require.NoError(t, err)
	maps.DeleteFunc(all, func(series string, _ map[int64]float64) bool { return strings.Contains(series, "own") })
	w = runOnce(t, bkt, later, 0)
	require.Empty(t, w.manifest("acme").PendingDeletions())

	flipStored(t, bkt, blocks[0])
	require.NoError(t, w.restoreQuarantined(blocks[0].ULID))
	w = runOnce(t, bkt, later, 0)
	m := w.manifest("acme")
	require.Equal(t, all, samplesOf(t, bkt, m))
	require.Empty(t, m.Deletions)
	require.NoError(t, w.CheckRepairs())
}

func TestRestoreRejectsBlockWithExpiredDeletions(t *testing.T) {
	bkt := bucket.NewInMemory()
	_, blocks := putOldDay(t, bkt)
	flipStored(t, bkt, blocks[0])
	w, id := runOnce(t, bkt, 0, 0), blocks[0].ULID
	require.NoError(t, repair.Accept(t.Context(), w.owner, w.manifest("acme"), id))
	_, err := w.owner.Delete(t.Context(), "acme", manifest.Deletion{Selectors: []string{"own"}, MaxTime: 1 << 60})
	require.NoError(t, err)
	w.clockSkew.Store(int64(2 * repair.DefaultKeep))
	_, err = w.owner.Swap(t.Context(), "acme", manifest.Change{Forget: []ulid.ULID{id}})
	require.NoError(t, err)

	flipStored(t, bkt, blocks[0])
	require.ErrorIs(t, runOnce(t, bkt, 2*repair.DefaultKeep, 0).restoreQuarantined(id), repair.ErrDeletionsUnknown)
}

func TestRestoreSurvivesRebuild(t *testing.T) {
	for _, shardSeries := range []int{0, 6} {
		bkt := bucket.NewInMemory()
		all, _ := putOldDay(t, bkt)
		w := runOnce(t, bkt, 0, shardSeries)
		m := w.manifest("acme")
		for _, parent := range m.Removed {
			require.NoError(t, block.Delete(t.Context(), bkt, "acme", parent.ULID))
		}
		corrupt := m.Blocks[0]
		require.Equal(t, shardSeries > 0, corrupt.Shard != "")
		flipStored(t, bkt, corrupt)
		require.NoError(t, w.repairer.repairBlock(t.Context(), m, corrupt, errors.New("test")))
		require.NotEqual(t, all, samplesOf(t, bkt, w.manifest("acme")))
		flipStored(t, bkt, corrupt)
		require.NoError(t, w.restoreQuarantined(corrupt.ULID))

		require.NoError(t, bkt.Delete(t.Context(), buckettest.Keys(t, bkt, manifest.Prefix("acme"), true)...))
		r, err := reconcile.Rebuild(t.Context(), bkt, newFixture(t, bkt).owner, "acme",
			reconcile.RebuildOptions{AcceptLostTombstones: true})
		require.NoError(t, err)
		require.Empty(t, r.Manifest.Lost)
		require.Equal(t, all, samplesOf(t, bkt, r.Manifest))

		runOnce(t, bkt, 0, shardSeries)
		const week = 7 * 24 * time.Hour // Small late blocks wait for this long.
		compacted := runOnce(t, bkt, week, shardSeries).manifest("acme")
		shard, _ := manifest.ParseShard(compacted.Blocks[0].Shard)
		require.Len(t, compacted.Blocks, shard.Count)
		require.Equal(t, all, samplesOf(t, bkt, compacted))
	}
}
