package merge

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/indexbuild"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/testseed"
)

func (w *fixture) rollup(t testing.TB, cfg Config, bkt bucket.Bucket, mint int64) (manifest.Rollup, error) {
	cfg.Scratch = t.TempDir()
	j := w.job(1)
	r := manifest.Rollup{ULID: j.ULID, MinTime: mint, MaxTime: mint + rollup.Week, Interval: time.Hour.Milliseconds()}
	return Rollup(t.Context(), cfg, bkt, tenantID, r, j.Inputs, nil)
}

type rollupDay struct {
	mint, maxt int64
	record     []byte
}

// storedRollup returns the chunks of a rollup by series.
func storedRollup(t *testing.T, bkt bucket.Bucket, r manifest.Rollup) map[string][]rollupDay {
	read := func(name string, off, n int64) []byte {
		data := make([]byte, n)
		require.NoError(t, block.ReadRange(t.Context(), bkt, block.RollupPrefix(tenantID, r.ULID)+name, data, off))
		return data
	}
	dec, err := seriesindex.NewDecoder()
	require.NoError(t, err)
	defer dec.Close()
	dir, err := seriesindex.ParseDirectory(dec, read(block.SeriesIndexName, 0, r.SeriesIndexBytes))
	require.NoError(t, err)

	all := map[string][]rollupDay{}
	for n := range dir.Pages() {
		page, err := dir.DecodePage(dec, n, read(block.SeriesIndexName, dir.Page(n).Offset, dir.Page(n).Length))
		require.NoError(t, err)
		for i := range page.Len() {
			key := page.Labels(i, &labels.ScratchBuilder{}).String()
			for _, c := range page.Chunks(i) {
				record := read(block.SegmentName(int(c.Segment)+1), int64(c.Offset), int64(c.Length))
				all[key] = append(all[key], rollupDay{c.MinTime, c.MaxTime, record})
			}
		}
	}
	return all
}

// queriedRollup encodes the samples that the query path returns for the time range of r.
func (w *fixture) queriedRollup(t *testing.T, bkt bucket.Bucket, r manifest.Rollup) map[string][]rollupDay {
	log := slog.New(slog.DiscardHandler)
	indexes := indexbuild.New(indexbuild.Config{Dir: t.TempDir()}, bkt, nil, time.Now, log, nil)
	src, err := reader.NewBucketSource(reader.Config{}, indexes.Bucket(), indexes, nil,
		memory.NewPool(memory.PoolConfig{Bytes: 64 << 20}, nil), &tenant.Limits{}, log, nil)
	require.NoError(t, err)
	q, err := reader.New(src).ChunkQuerier(tenantID, w.job(1).Inputs, nil, r.MinTime, r.MaxTime-1)
	require.NoError(t, err)

	all, encoder := map[string][]rollupDay{}, rollup.NewEncoder(time.Hour)
	set := q.Select(t.Context(), true, nil, labels.MustNewMatcher(labels.MatchEqual, "absent", ""))
	for set.Next() {
		s := samplemerge.Samples(set.At(), r.MinTime, r.MaxTime-1)
		days, _, err := encoder.Encode(s.Labels().Get(labels.MetricName), s.Iterator(nil))
		require.NoError(t, err)
		key := s.Labels().String()
		for _, d := range days {
			all[key] = append(all[key], rollupDay{d.MinTime, d.MaxTime, blockreader.NewRecord(d.Chunk).All})
		}
	}
	require.NoError(t, set.Err())
	for _, c := range []io.Closer{q, src, indexes} {
		require.NoError(t, c.Close())
	}
	return all
}

func TestRollupEqualsQuery(t *testing.T) {
	external := []map[string]string{nil, nil, {"zz": "1"}, {"i": "1"}, {"A": "x", "i": ""}, {"zz": "2", "b": "1"}}
	var samples uint64
	for seed := range testseed.Each(t, 40, 170) {
		r := rand.New(rand.NewPCG(seed, 7))
		w := randomFixture(t, r)
		for _, b := range w.blocks {
			b.Entry.Labels = external[r.IntN(len(external))]
		}
		// The range starts or ends within a block.
		e := w.blocks[r.IntN(len(w.blocks))].Entry
		mint := e.MinTime + r.Int64N(e.MaxTime-e.MinTime) - r.Int64N(2)*rollup.Week

		bkt := w.put(t)
		built, err := w.rollup(t, Config{SegmentBytes: 4 << 10}, bkt, mint)
		require.NoError(t, err)
		want, got := w.queriedRollup(t, bkt, built), storedRollup(t, bkt, built)
		require.Len(t, got, len(want))
		for series, days := range want {
			require.Equal(t, days, got[series], series)
		}
		samples += built.Samples
	}
	require.NotZero(t, samples)
}

// prefixFixture has a block with external labels, in which each series is a prefix of the next series.
func prefixFixture(t *testing.T) *fixture {
	var series []blockgen.Series
	lset := labels.NewBuilder(labels.EmptyLabels())
	for i, name := range "abcdefghijklmnopqrstuvwxy" {
		series = append(series, blockgen.Series{
			Labels: lset.Set(string(name), "v").Labels(),
			Chunks: []blockgen.Chunk{floats(t, []int64{0, 1000}, []float64{0, float64(i)})},
		})
	}
	b, err := blockgen.Build(blockgen.Options{ULID: blockgen.ULID(1, 1), MaxTime: 2 * rollup.Week}, series)
	require.NoError(t, err)
	b.Entry.Labels = map[string]string{"z": "1"}
	return &fixture{blocks: []*blockgen.Block{b}}
}

func TestRollupEdgeCases(t *testing.T) {
	w := prefixFixture(t)
	bkt := w.put(t)
	reversed, err := w.rollup(t, Config{}, bkt, 0)
	require.NoError(t, err)
	require.Equal(t, w.queriedRollup(t, bkt, reversed), storedRollup(t, bkt, reversed))

	empty, err := w.rollup(t, Config{}, w.put(t), rollup.Week)
	require.NoError(t, err)
	require.Zero(t, empty.Series)

	_, err = w.rollup(t, Config{MaxSymbolBytes: 6000}, w.put(t), 0)
	require.ErrorContains(t, err, "external labels reorder")

	w.blocks[0].Entry.MaxTime = 1000
	_, err = w.rollup(t, Config{}, w.put(t), 0)
	require.ErrorIs(t, err, ErrOutsideBlock)
}

func TestRollupOfDayBlocks(t *testing.T) {
	g := blockgen.Grid{Metrics: 2, Series: 3, Interval: 15_000, Start: 2900 * rollup.Week}
	w := &fixture{}
	require.NoError(t, g.Days(3, func(_ int, day *blockgen.Block) error {
		w.blocks = append(w.blocks, day)
		return nil
	}))
	bkt := w.put(t)
	built, err := w.rollup(t, Config{}, bkt, g.Start)
	require.NoError(t, err)
	require.Equal(t, w.queriedRollup(t, bkt, built), storedRollup(t, bkt, built))

	_, err = w.rollup(t, Config{MaxSymbolBytes: 20_000}, w.put(t), g.Start)
	require.ErrorContains(t, err, "one week of the series")
}

// flippingBucket corrupts each uploaded object whose key has the suffix.
type flippingBucket struct {
	bucket.Bucket

	suffix string
}

func (b flippingBucket) Put(ctx context.Context, key string, body io.Reader, size int64) error {
	data, err := io.ReadAll(body)
	if err != nil {
		return err
	}
	if strings.HasSuffix(key, b.suffix) {
		data[20] ^= 1
	}
	return b.Bucket.Put(ctx, key, bytes.NewReader(data), size)
}

func TestRollupVerifiesUpload(t *testing.T) {
	w := prefixFixture(t)
	for _, name := range []string{block.SeriesIndexName, block.SegmentName(1)} {
		_, err := w.rollup(t, Config{}, flippingBucket{w.put(t), name}, 0)
		var mismatch *OutputMismatch
		require.ErrorAs(t, err, &mismatch)
	}
}

// BenchmarkRollup builds and verifies the rollup of seven day blocks with 300 series.
func BenchmarkRollup(b *testing.B) {
	for _, interval := range []time.Duration{15 * time.Second, time.Minute} {
		b.Run(interval.String(), func(b *testing.B) {
			g := blockgen.Grid{Metrics: 6, Series: 50, Interval: interval.Milliseconds(), Start: 2900 * rollup.Week}
			w := &fixture{}
			require.NoError(b, g.Days(7, func(_ int, day *blockgen.Block) error {
				w.blocks = append(w.blocks, day)
				return nil
			}))
			bkt := w.put(b)

			before := cputime.Used()
			for b.Loop() {
				r, err := w.rollup(b, Config{}, bkt, g.Start)
				require.NoError(b, err)
				require.EqualValues(b, 7*g.Samples(), r.Samples)
			}
			b.ReportMetric(float64(cputime.Used()-before)/float64(b.N*7*g.Samples()), "cpu-ns/sample")
		})
	}
}
