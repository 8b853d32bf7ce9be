package compactor

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/indexbuild"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/samples"
)

// ledger records sample values by series and timestamp.
type ledger map[string]map[int64]float64

// slotSeries returns the series of one replica for one range: eight shared by all replicas and two
// unique to it. It adds their samples to all.
func slotSeries(t *testing.T, slot int64, replica int, all ledger) (out []blockgen.Series) {
	t.Helper()
	for i := range 10 {
		lset := labels.FromStrings("__name__", "m", "i", strconv.Itoa(i))
		if i >= 8 {
			lset = labels.FromStrings("__name__", "own", "i", strconv.Itoa(i), "replica", strconv.Itoa(replica))
		}
		name := lset.String()
		if all[name] == nil {
			all[name] = map[int64]float64{}
		}
		s := blockgen.Series{Labels: lset}
		for from := slot; from < slot+slotMillis; from += slotMillis / 2 {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			require.NoError(t, err)
			last := int64(0)
			for at := from; at < from+slotMillis/2; at += 300_000 {
				v := float64(at/1000%7919) * float64(i+1)
				app.Append(0, at, v)
				all[name][at] = v
				last = at
			}
			s.Chunks = append(s.Chunks, blockgen.Chunk{
				MinTime:  from,
				MaxTime:  last,
				Encoding: c.Encoding(),
				Data:     slices.Clone(c.Bytes()),
				Samples:  c.NumSamples(),
			})
		}
		out = append(out, s)
	}
	return out
}

// corruptBlockCount returns the number of blocks to corrupt. The environment variable
// CORRUPT_BLOCKS overrides the default.
func corruptBlockCount() int {
	if n, err := strconv.Atoi(os.Getenv("CORRUPT_BLOCKS")); err == nil {
		return n
	}
	return 21
}

// TestCorruptBlocksDoNotBlockCompaction corrupts one byte in every file of all replicas of several
// ranges. One run must compact the intact ranges and the readable data of the corrupt ranges. Every
// lost sample must be covered by a report and by a lost range in the manifest.
func TestCorruptBlocksDoNotBlockCompaction(t *testing.T) {
	const tenantID, replicas, intactSlots = "acme", 3, 4
	r := rand.New(rand.NewPCG(1, 100))
	bkt, all := bucket.NewInMemory(), ledger{}
	now := time.UnixMilli(1_700_000_000_000)
	owner := manifest.NewOwner(bkt, func() time.Time { return now }, slog.New(slog.DiscardHandler), nil)
	corrupt := corruptBlockCount()
	slots := (corrupt+replicas-1)/replicas + intactSlots
	first := (now.UnixMilli()/slotMillis - int64(slots) - 3) * slotMillis
	n := 0
	for i := range slots {
		slot := first + int64(i)*slotMillis
		for replica := range replicas {
			b, err := blockgen.Build(blockgen.Options{
				ULID:        blockgen.ULID(slot+slotMillis, uint64(n)),
				MinTime:     slot,
				MaxTime:     slot + slotMillis,
				SeriesIndex: true,
			}, slotSeries(t, slot, replica, all))
			require.NoError(t, err)
			if n++; n <= corrupt {
				for i := range b.Files {
					data := slices.Clone(b.Files[i].Data)
					data[r.IntN(len(data))] ^= byte(1 + r.IntN(255))
					b.Files[i].Data = data
				}
			}
			require.NoError(t, b.Put(t.Context(), bkt, tenantID))
			_, err = owner.Add(t.Context(), tenantID, b.Entry)
			require.NoError(t, err)
		}
	}
	cfg := Config{
		Concurrency:           2,
		MaxIndexBytes:         plan.DefaultMaxIndexBytes,
		CorruptBlockRetention: repair.DefaultKeep,
		MaxLossyRepairs:       corrupt + 1,
	}
	opts := Options{
		Dir:    t.TempDir(),
		Writer: manifest.CompactorWriter + "test",
	}
	reg := prometheus.NewRegistry()
	c, err := New(cfg, opts, bkt, owner, &fakeLimits{}, &fakeCluster{}, func() time.Time { return now },
		slog.New(slog.DiscardHandler), reg)
	require.NoError(t, err)
	s := c.Service()
	require.NoError(t, s.Start(t.Context()))
	status, err := c.Run(t.Context(), tenantID, true)
	require.NoError(t, err)
	require.NoError(t, s.Stop())
	require.Empty(t, status.LastError)

	m, err := owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	for _, b := range m.Blocks {
		require.Greater(t, b.Level, 1, "the range from %d was not merged", b.MinTime)
	}
	reports := readReports(t, bkt, tenantID)
	require.Len(t, reports, int(testutil.ToFloat64(c.metrics.repairs.WithLabelValues(repairDone))))
	require.Greater(t, len(reports), corrupt/2, "most blocks need a repair; corruption that no merge reads needs none")
	verifySamples(t, all, samplesOf(t, bkt, m), m, reports)
}

// readReports returns all repair reports of a tenant.
func readReports(t *testing.T, bkt bucket.Bucket, tenantID string) (all []repair.Report) {
	t.Helper()
	require.NoError(t, bkt.List(t.Context(), tenantID+"/duramen/quarantine/", true, func(o bucket.Object) error {
		body, err := bkt.Get(t.Context(), o.Key)
		require.NoError(t, err)
		data, err := io.ReadAll(body)
		require.NoError(t, err)
		require.NoError(t, body.Close())
		var r repair.Report
		require.NoError(t, json.Unmarshal(data, &r))
		require.Equal(t, r.Block.ULID.String()+".json", path.Base(o.Key))
		all = append(all, r)
		return nil
	}))
	return all
}

// samplesOf reads all samples of the manifest's blocks through the query path.
func samplesOf(t *testing.T, bkt bucket.Bucket, m *manifest.Manifest) ledger {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	sidecars := indexbuild.New(indexbuild.Config{Dir: t.TempDir()}, bkt, nil, time.Now, log, nil)
	cfg := reader.Config{ParallelBlocks: 4, DirectoryCacheBytes: 1 << 20, PageCacheBytes: 1 << 20}
	local, err := reader.NewBucketSource(cfg, sidecars.Bucket(), sidecars, nil,
		memory.NewPool(memory.PoolConfig{Bytes: 64 << 20}, nil), &tenant.Limits{}, log, nil)
	require.NoError(t, err)
	rd := reader.New(local)
	defer func() {
		require.NoError(t, local.Close())
		require.NoError(t, sidecars.Close())
	}()
	q, err := rd.ChunkQuerier(m.Tenant, m.Blocks, nil, 0, 1<<60)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	set := samples.Of(q, 0, 1<<60).Select(t.Context(), true, nil, labels.MustNewMatcher(labels.MatchRegexp, "i", ".+"))
	out := ledger{}
	for set.Next() {
		values := map[int64]float64{}
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			at, v := it.At()
			values[at] = v
		}
		require.NoError(t, it.Err())
		out[set.At().Labels().String()] = values
	}
	require.NoError(t, set.Err())
	return out
}

// verifySamples checks that each expected sample is either present or covered by a report and a
// lost range, and that no unexpected sample exists.
func verifySamples(t *testing.T, want, got ledger, m *manifest.Manifest, reports []repair.Report) {
	t.Helper()
	reported := func(at int64) bool {
		return slices.ContainsFunc(reports, func(r repair.Report) bool {
			return slices.ContainsFunc(r.Ranges, func(x repair.Range) bool { return x.MinTime <= at && at < x.MaxTime })
		})
	}
	lost := uint64(0)
	for name, samples := range want {
		for at, v := range samples {
			have, ok := got[name][at]
			if !ok {
				lost++
				require.True(t, reported(at), "%s at %d is lost but in no report", name, at)
				require.NotEmpty(t, m.LostIn(at, at), "a query at %d carries no warning", at)
				continue
			}
			require.InDelta(t, v, have, 0)
		}
	}
	for name, samples := range got {
		for at := range samples {
			require.Contains(t, want[name], at, "%s at %d was never sent", name, at)
		}
	}
	reportedLost := uint64(0)
	for _, r := range reports {
		require.True(t, r.SamplesExact)
		reportedLost += r.Lost.Samples
		require.Equal(t, r.Lossless, len(r.Ranges) == 0, "%+v", r)
	}
	require.Positive(t, lost)
	require.Greater(t, reportedLost, lost, "replicas must cover some of the samples that a block lost")
	t.Logf("%d reports, %d samples lost, %d of them in all replicas", len(reports), reportedLost, lost)
}

// missingObjects is a ProblemSource that reports a fixed set of blocks.
type missingObjects []ulid.ULID

func (d missingObjects) IncompleteBlocks(string) map[ulid.ULID]string {
	out := map[ulid.ULID]string{}
	for _, id := range d {
		out[id] = "it has no meta.json"
	}
	return out
}

func (missingObjects) ForeignDeletions(string) map[ulid.ULID]string { return nil }

// TestMissingMetaIsRewritten checks that a scan restores meta.json without any worker, even for an
// excluded block.
func TestMissingMetaIsRewritten(t *testing.T) {
	bkt := bucket.NewInMemory()
	w := newFixture(t, bkt)
	slot := time.Now().UnixMilli() / slotMillis * slotMillis
	b, err := blockgen.Build(blockgen.Options{
		ULID: blockgen.ULID(slot+slotMillis, 1), MinTime: slot, MaxTime: slot + slotMillis, SeriesIndex: true,
	}, slotSeries(t, slot, 0, ledger{}))
	require.NoError(t, err)
	require.NoError(t, b.Put(t.Context(), bkt, "acme"))
	_, err = w.owner.Add(t.Context(), "acme", b.Entry)
	require.NoError(t, err)
	w.opts.Problems = missingObjects{b.Entry.ULID, blockgen.ULID(1, 1)}
	state := w.tenants.track("acme")
	w.repairer.exclude(state, b.Entry.ULID, repairBlock, exclusionTime, "")
	for _, scan := range []func(){
		func() { w.scanner.scan(t.Context(), state) },
		func() { _, err = w.Run(t.Context(), "acme", true) },
	} {
		require.NoError(t, bkt.Delete(t.Context(), block.Key("acme", b.Entry.ULID, block.MetaName)))
		scan()
		require.NoError(t, err)
		require.NoError(t, block.Verify(t.Context(), bkt, "acme", b.Entry.ULID))
	}
	require.Positive(t, w.status("acme").Jobs[0].RetryAt, "the repair job must be postponed")
}

// reportHookBucket calls reported after a repair report has been uploaded.
type reportHookBucket struct {
	bucket.Bucket

	reported func()
}

func (b reportHookBucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	err := b.Bucket.Put(ctx, key, r, size)
	if strings.Contains(key, "/quarantine/") {
		b.reported()
	}
	return err
}

// TestRepairAfterSuspend checks that the corrupt block stays in the manifest if the repair's output
// was deleted as an orphan before the commit.
func TestRepairAfterSuspend(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	slot := (now.UnixMilli()/slotMillis - 4) * slotMillis
	inner := bucket.NewInMemory()
	owner := manifest.NewOwner(inner, func() time.Time { return now }, slog.New(slog.DiscardHandler), nil)
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(slot, 1), MinTime: slot, MaxTime: slot + slotMillis},
		slotSeries(t, slot, 0, ledger{}))
	require.NoError(t, err)
	for i := range b.Files {
		if b.Files[i].Name == block.SegmentName(1) {
			b.Files[i].Data[20] ^= 1
		}
	}
	require.NoError(t, b.Put(t.Context(), inner, "acme"))
	_, err = owner.Add(t.Context(), "acme", b.Entry)
	require.NoError(t, err)
	bkt := reportHookBucket{inner, func() {
		now = now.Add(25 * time.Hour)
		var made ulid.ULID
		require.NoError(t, inner.List(t.Context(), "acme/", true, func(o bucket.Object) error {
			if _, id, _, ok := block.ParseKey(o.Key); ok && id != b.Entry.ULID {
				made = id
			}
			return nil
		}))
		require.NotZero(t, made)
		require.NoError(t, block.Delete(t.Context(), inner, "acme", made))
	}}
	cfg := Config{Concurrency: 2, MaxIndexBytes: plan.DefaultMaxIndexBytes, MaxLossyRepairs: 1}
	opts := Options{
		Dir:    t.TempDir(),
		Writer: manifest.CompactorWriter + "test",
	}
	c, err := New(cfg, opts, bkt, owner, &fakeLimits{}, &fakeCluster{}, func() time.Time { return now },
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	m, err := owner.Refresh(t.Context(), "acme")
	require.NoError(t, err)
	require.ErrorIs(t, c.repairer.repairBlock(t.Context(), m, m.Blocks[0], errors.New("a test")), errStale)
	m, err = owner.Refresh(t.Context(), "acme")
	require.NoError(t, err)
	require.Equal(t, b.Entry.ULID, m.Blocks[0].ULID)
}
