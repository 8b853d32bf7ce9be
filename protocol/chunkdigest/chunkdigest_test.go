package chunkdigest

import (
	"context"
	"errors"
	"math"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// seriesSet returns each of its series once.
type seriesSet struct {
	storage.ChunkSeriesSet
	left []storage.ChunkSeries
	at   storage.ChunkSeries
}

func setOf(series ...storage.ChunkSeries) *seriesSet {
	return &seriesSet{ChunkSeriesSet: storage.EmptyChunkSeriesSet(), left: series}
}

func (s *seriesSet) At() storage.ChunkSeries { return s.at }

func (s *seriesSet) Next() bool {
	if len(s.left) == 0 {
		return false
	}
	s.at, s.left = s.left[0], s.left[1:]
	return true
}

func seriesOf(name, value string, metas ...chunks.Meta) storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{
		Lset:            labels.FromStrings(name, value),
		ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator { return storage.NewListChunkSeriesIterator(metas...) },
	}
}

type sample struct {
	start, t int64
	v        float64
}

func floatChunk(t *testing.T, samples ...sample) chunks.Meta {
	t.Helper()
	c := chunkenc.NewXOR2Chunk()
	a, err := c.Appender()
	require.NoError(t, err)
	for _, s := range samples {
		a.Append(s.start, s.t, s.v)
	}
	return chunks.Meta{Chunk: c, MinTime: samples[0].t, MaxTime: samples[len(samples)-1].t}
}

// respond returns the label sets and the digest of the response to a request for the given series.
func respond(t *testing.T, request ingesterapi.DigestRequest, series ...storage.ChunkSeries) (
	[]labels.Labels, *ingesterapi.Digest,
) {
	t.Helper()
	set, digest, err := Select(t.Context(), request, func(bool) storage.ChunkSeriesSet { return setOf(series...) })
	require.NoError(t, err)
	var sent []labels.Labels
	for set.Next() {
		sent = append(sent, set.At().Labels())
	}
	require.NoError(t, set.Err())
	return sent, digest
}

func digestOf(t *testing.T, series ...storage.ChunkSeries) *ingesterapi.Digest {
	t.Helper()
	_, digest := respond(t, ingesterapi.DigestRequest{Key: 1}, series...)
	return digest
}

// manySeries returns n series with one chunk each.
func manySeries(t *testing.T, n int) (all []storage.ChunkSeries) {
	t.Helper()
	for i := range n {
		all = append(all, seriesOf("a", strconv.Itoa(i), floatChunk(t, sample{0, 10, 1})))
	}
	return all
}

func TestDigestDoesNotDependOnTheDivisionAmongIngesters(t *testing.T) {
	first, second := floatChunk(t, sample{0, 10, 1}), floatChunk(t, sample{0, 20, 2})
	other := seriesOf("a", "c", first)
	parts := digestOf(t, other, seriesOf("a", "b", second))
	parts.Add(digestOf(t, seriesOf("a", "b", first)))
	require.Equal(t, digestOf(t, seriesOf("a", "b", first, second), other), parts)
}

func TestDigestCoversEachField(t *testing.T) {
	base := floatChunk(t, sample{0, 10, 0})
	otherEncoding, err := chunkenc.FromData(chunkenc.EncXOR, base.Chunk.Bytes())
	require.NoError(t, err)

	seen := map[ingesterapi.Digest]string{{}: "no chunks"}
	for name, series := range map[string]storage.ChunkSeries{
		"base":           seriesOf("a", "b", base),
		"label name":     seriesOf("c", "b", base),
		"label value":    seriesOf("a", "bc", base),
		"label boundary": seriesOf("ab", "c", base),
		"two copies":     seriesOf("a", "b", base, base),
		"start":          seriesOf("a", "b", floatChunk(t, sample{5, 10, 0})),
		"negative zero":  seriesOf("a", "b", floatChunk(t, sample{0, 10, math.Copysign(0, -1)})),
		"minimum time":   seriesOf("a", "b", chunks.Meta{Chunk: base.Chunk, MinTime: 9, MaxTime: 10}),
		"maximum time":   seriesOf("a", "b", chunks.Meta{Chunk: base.Chunk, MinTime: 10, MaxTime: 11}),
		"encoding":       seriesOf("a", "b", chunks.Meta{Chunk: otherEncoding, MinTime: 10, MaxTime: 10}),
	} {
		digest := *digestOf(t, series)
		require.Empty(t, seen[digest], name)
		seen[digest] = name
	}
}

func TestDifferingPartitionsContainEachDifferingSeries(t *testing.T) {
	all := manySeries(t, 256)
	whole := digestOf(t, all...)
	for i, missing := range all {
		differing := whole.Differing(digestOf(t, slices.Delete(slices.Clone(all), i, i+1)...))
		require.Equal(t, 1, bits.OnesCount64(uint64(differing)))

		sent, digest := respond(t, ingesterapi.DigestRequest{Key: 1, Partitions: differing}, all...)
		require.Nil(t, digest)
		require.Contains(t, sent, missing.Labels())
		require.Less(t, len(sent), len(all)/16)
	}

	sent, _ := respond(t, ingesterapi.DigestRequest{Key: 1, Partitions: ingesterapi.AllPartitions}, all...)
	require.Len(t, sent, len(all))
}

// Ingesters of different releases must assign each series to the same partition.
func TestDigestIsStable(t *testing.T) {
	want := &ingesterapi.Digest{3: 0xead31d8bf65de9ac, 11: 0xf1120b3f8d3e4a59}
	require.Equal(t, want, digestOf(t, manySeries(t, 2)...))
}

func TestOnlyALargeSelectionIsReadTwice(t *testing.T) {
	for n, wantPasses := range map[int]int{100: 1, maxRetainedBytes / (seriesBytes + chunkBytes): 2} {
		byLabels := func(a, b storage.ChunkSeries) int { return labels.Compare(a.Labels(), b.Labels()) }
		twoChunks := seriesOf("a", "!", floatChunk(t, sample{0, 1, 2}), floatChunk(t, sample{0, 3, 4}))
		unsorted := append(manySeries(t, n), twoChunks)
		want := slices.SortedFunc(slices.Values(unsorted), byLabels)
		passes := 0
		set, _, err := Select(t.Context(), ingesterapi.DigestRequest{Key: 1}, func(sorted bool) storage.ChunkSeriesSet {
			if passes++; sorted {
				return setOf(want...)
			}
			return setOf(unsorted...)
		})
		require.NoError(t, err)
		require.Equal(t, wantPasses, passes)

		for _, series := range want {
			require.True(t, set.Next())
			require.Equal(t, series.Labels(), set.At().Labels())
			wantChunks, _ := storage.ExpandChunks(series.Iterator(nil))
			gotChunks, _ := storage.ExpandChunks(set.At().Iterator(nil))
			require.Equal(t, wantChunks, gotChunks)
		}
		require.False(t, set.Next())
	}
}

func TestLargeLabelsAreNotRetained(t *testing.T) {
	passes := 0
	_, _, err := Select(t.Context(), ingesterapi.DigestRequest{Key: 1}, func(bool) storage.ChunkSeriesSet {
		passes++
		return setOf(seriesOf("a", strings.Repeat("x", maxRetainedBytes), floatChunk(t, sample{0, 1, 2})))
	})
	require.NoError(t, err)
	require.Equal(t, 2, passes)
}

func TestSeriesAreOmittedOnlyWithADigest(t *testing.T) {
	only := ingesterapi.DigestRequest{Key: 1, Only: true}
	large := chunks.Meta{Chunk: claimedChunk{chunkenc.NewXORChunk()}}
	sent, digest := respond(t, only, seriesOf("a", "b", large))
	require.NotNil(t, digest)
	require.Empty(t, sent)

	for name, series := range map[string][]storage.ChunkSeries{
		"too many samples": {seriesOf("a", "b", large), seriesOf("a", "c", large)},
		"too many series":  slices.Repeat([]storage.ChunkSeries{seriesOf("a", "b")}, maxWork/seriesWork),
	} {
		sent, digest = respond(t, only, series...)
		require.Nil(t, digest, name)
		require.Len(t, sent, len(series), name)
	}

	set, digest, err := Select(t.Context(), only, func(bool) storage.ChunkSeriesSet {
		return warningSet{setOf(seriesOf("a", "b"))}
	})
	require.NoError(t, err)
	require.Nil(t, digest)
	require.NotEmpty(t, set.Warnings())
}

func TestOnlyMergedHistogramsCountAsEncodingWork(t *testing.T) {
	c, err := chunkenc.FromData(chunkenc.EncHistogram, make([]byte, maxWork/histogramByteWork))
	require.NoError(t, err)
	for ref, want := range map[chunks.ChunkRef]bool{0: false, 1: true} {
		series := seriesOf("a", "b", chunks.Meta{Ref: ref, Chunk: c})
		_, digest := respond(t, ingesterapi.DigestRequest{Key: 1, Only: true}, series)
		require.Equal(t, want, digest != nil, "reference %d", ref)
	}
}

// claimedChunk reports more samples than it has, which saves the time to create them.
type claimedChunk struct{ chunkenc.Chunk }

func (claimedChunk) NumSamples() int { return maxWork / sampleWork / 2 }

type warningSet struct{ storage.ChunkSeriesSet }

func (warningSet) Warnings() annotations.Annotations { return annotations.New().Add(errors.New("gap")) }

type failingChunks struct{ chunks.Iterator }

func (failingChunks) Next() bool { return false }
func (failingChunks) Err() error { return errDisk }

var errDisk = errors.New("disk failure")

func TestResponseFailsInsteadOfSkippingSeries(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	unreadable := &storage.ChunkSeriesEntry{
		ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator { return failingChunks{} },
	}
	read := func(ctx context.Context, partitions ingesterapi.Partitions, source storage.ChunkSeriesSet) error {
		request := ingesterapi.DigestRequest{Key: 1, Only: true, Partitions: partitions}
		set, _, err := Select(ctx, request, func(bool) storage.ChunkSeriesSet { return source })
		if err != nil {
			return err
		}
		require.False(t, set.Next())
		return set.Err()
	}

	require.ErrorIs(t, read(t.Context(), 0, setOf(unreadable)), errDisk)
	for _, partitions := range []ingesterapi.Partitions{0, 1} {
		require.ErrorIs(t, read(t.Context(), partitions, storage.ErrChunkSeriesSet(errDisk)), errDisk)
		require.ErrorIs(t, read(canceled, partitions, setOf(manySeries(t, 1)...)), context.Canceled)
	}
}

func BenchmarkDigest(b *testing.B) {
	m, err := chunks.ChunkFromSamples(chunks.GenerateSamples(0, 120))
	require.NoError(b, err)
	series := slices.Repeat([]storage.ChunkSeries{seriesOf("a", "b", m)}, 1000)
	open := func(bool) storage.ChunkSeriesSet { return setOf(series...) }
	for b.Loop() {
		_, _, err := Select(b.Context(), ingesterapi.DigestRequest{Key: 1, Only: true}, open)
		require.NoError(b, err)
	}
}
