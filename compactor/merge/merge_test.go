package merge

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = "t"

// fixture holds the input blocks of a test merge, their series and the deletions to apply.
type fixture struct {
	blocks    []*blockgen.Block
	series    [][]blockgen.Series
	deletions []manifest.Deletion // each applies to the blocks with a lower DeletedThrough
}

// put uploads the blocks to a new in-memory bucket.
func (w *fixture) put(t testing.TB) bucket.Bucket {
	t.Helper()
	bkt := bucket.NewInMemory()
	for _, b := range w.blocks {
		require.NoError(t, b.Put(t.Context(), bkt, tenantID))
	}
	return bkt
}

func (w *fixture) job(seed uint64) Job {
	j := Job{ULID: blockgen.ULID(1_800_000_000_000, seed), Writer: "compactor/x", Level: 2, Deletions: w.deletions}
	for _, b := range w.blocks {
		j.Inputs = append(j.Inputs, b.Entry)
	}
	return j
}

// comparableSample is a sample whose value is reduced to its bits or a hash. The hash ignores
// counter reset hints and empty buckets.
type comparableSample struct {
	t, st int64
	value uint64
}

func toComparable(it chunkenc.Iterator, typ chunkenc.ValueType) comparableSample {
	s := comparableSample{t: it.AtT(), st: it.AtST()}
	switch typ {
	case chunkenc.ValFloat:
		_, v := it.At()
		s.value = math.Float64bits(v)
	case chunkenc.ValHistogram:
		_, h := it.AtHistogram(nil)
		s.value = hash(h.ToFloat(nil), 1)
	default:
		_, h := it.AtFloatHistogram(nil)
		s.value = hash(h, 2)
	}
	return s
}

func hash(h *histogram.FloatHistogram, kind byte) uint64 {
	b := []byte{kind, 0}
	if h.CounterResetHint == histogram.GaugeType {
		b[1] = 1
	}
	if value.IsStaleNaN(h.Sum) { // A stale marker has no other data.
		return xxhash.Sum64(b)
	}
	h = h.Copy()
	h.Compact(0)
	for _, spans := range [][]histogram.Span{h.PositiveSpans, h.NegativeSpans} {
		for _, s := range spans {
			b = binary.AppendVarint(b, int64(s.Offset))
			b = binary.AppendUvarint(b, uint64(s.Length))
		}
		b = append(b, 0xff)
	}
	b = binary.AppendVarint(b, int64(h.Schema))
	for _, f := range slices.Concat([]float64{h.Sum, h.Count, h.ZeroCount, h.ZeroThreshold},
		h.PositiveBuckets, h.NegativeBuckets, h.CustomValues) {
		b = binary.BigEndian.AppendUint64(b, math.Float64bits(f))
	}
	return xxhash.Sum64(b)
}

// naive merges the blocks in memory as a reference. It returns the samples by series and the number
// of input samples.
func (w *fixture) naive(t testing.TB) (map[string][]comparableSample, uint64) {
	t.Helper()
	sources := map[string][]storage.Series{}
	total := uint64(0)
	for i, block := range w.series {
		for _, s := range block {
			var parts []storage.Series
			for _, c := range s.Chunks {
				total += uint64(c.Samples)
				ch, err := chunkenc.FromData(c.Encoding, c.Data)
				require.NoError(t, err)
				hide := func(ts int64) bool {
					for _, d := range w.deletions {
						if d.ID > w.blocks[i].Entry.DeletedThrough && ts >= d.MinTime && ts <= d.MaxTime &&
							matchesDeletion(t, &d, s.Labels) {
							return true
						}
					}
					return false
				}
				parts = append(parts, &storage.SeriesEntry{
					Lset: s.Labels, SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
						return &filterIterator{ch.Iterator(nil), hide}
					},
				})
			}
			sources[s.Labels.String()] = append(sources[s.Labels.String()], samplemerge.Series(parts...))
		}
	}
	out := map[string][]comparableSample{}
	for lset, all := range sources {
		it := samplemerge.Series(all...).Iterator(nil)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			out[lset] = append(out[lset], toComparable(it, typ))
		}
		require.NoError(t, it.Err())
	}
	return out, total
}

// matchesDeletion reports whether a series matches one of the deletion's selectors.
func matchesDeletion(t testing.TB, d *manifest.Deletion, lset labels.Labels) bool {
	t.Helper()
	selectors, err := parser.NewParser(parser.Options{}).ParseMetricSelectors(d.Selectors)
	require.NoError(t, err)
	return slices.ContainsFunc(selectors, func(selector []*labels.Matcher) bool {
		return !slices.ContainsFunc(selector, func(m *labels.Matcher) bool { return !m.Matches(lset.Get(m.Name)) })
	})
}

type filterIterator struct {
	chunkenc.Iterator

	hide func(int64) bool
}

func (h *filterIterator) Next() chunkenc.ValueType {
	for {
		if typ := h.Iterator.Next(); typ == chunkenc.ValNone || !h.hide(h.AtT()) {
			return typ
		}
	}
}

// dump runs a full check of the output block and returns its samples.
func dump(t testing.TB, bkt bucket.Bucket, j Job, r *Result) map[string][]comparableSample {
	t.Helper()
	sum, err := blockcheck.Check(t.Context(), blockcheck.InBucket(bkt, tenantID, j.ULID), j.ULID, blockcheck.Options{},
		func(f blockcheck.Fault) { t.Errorf("%s", f) })
	require.NoError(t, err)
	require.Empty(t, blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, r.Block))
	require.Empty(t, blockcheck.CompareSeriesIndex(sum, r.Block))
	require.Equal(t, r.OutputSamples, sum.Samples())
	return readBack(t, bkt, j)
}

func checkMerge(t testing.TB, w *fixture, seed uint64) *Result {
	t.Helper()
	bkt := w.put(t)
	want, total := w.naive(t)
	j := w.job(seed)
	dir := t.(interface{ TempDir() string }).TempDir()
	cfg := Config{Scratch: dir, SegmentBytes: []int64{0, 500, 5000}[seed%3], ReadBytes: []int64{0, 1}[seed%2]}
	var p Progress
	result, err := Run(t.Context(), cfg, bkt, tenantID, j, &p)
	require.NoError(t, err)
	require.Equal(t, total, result.InputSamples)
	if result.Empty {
		require.Empty(t, want)
		return result
	}
	require.Equal(t, want, dump(t, bkt, j, result))
	return result
}

// readBack reads all samples of a block with Prometheus' own reader.
func readBack(t testing.TB, bkt bucket.Bucket, j Job) map[string][]comparableSample {
	t.Helper()
	b := openBlock(t, bkt, j)
	defer func() { require.NoError(t, b.Close()) }()
	q, err := newBlockQuerier(b)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	out := map[string][]comparableSample{}
	set := q.Select(t.Context(), true, nil, labels.MustNewMatcher(labels.MatchRegexp, "none", ".*"))
	for set.Next() {
		s := set.At()
		it := s.Iterator(nil)
		for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
			out[s.Labels().String()] = append(out[s.Labels().String()], toComparable(it, typ))
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return out
}
