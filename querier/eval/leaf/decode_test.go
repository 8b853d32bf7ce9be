package leaf

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

func TestDecoderRejectsHistograms(t *testing.T) {
	var d decoder
	for _, c := range []chunkenc.Chunk{chunkenc.NewHistogramChunk(), chunkenc.NewFloatHistogramChunk()} {
		_, err := d.appendRun(nil, &samplemerge.Run{Meta: chunks.Meta{Chunk: c}})
		require.ErrorIs(t, err, errNotFloats)
	}
}

// An iterator would allocate, so the absence of allocations shows that the decoder uses its fast path.
func TestTrimmedFloatChunksNeedNoIterator(t *testing.T) {
	var points []promql.FPoint
	for i := range int64(100) {
		points = append(points, promql.FPoint{T: 10 * i, F: float64(i * i)})
	}
	data, err := new(packchunk.Encoder).Append(nil, points)
	require.NoError(t, err)
	packed, err := packchunk.FromData(packchunk.Encoding, data)
	require.NoError(t, err)
	all := []chunkenc.Chunk{packed, chunkenc.NewXORChunk(), chunkenc.NewXOR2Chunk()}
	for _, c := range all[1:] {
		app, err := c.Appender()
		require.NoError(t, err)
		for _, p := range points {
			app.Append(-1, p.T, p.F)
		}
	}

	for _, c := range all {
		var s storage.ChunkSeries = &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
			return storage.NewListChunkSeriesIterator(chunks.Meta{MaxTime: 990, Chunk: c})
		}}
		var lister samplemerge.Lister
		s, err := lister.List(samplemerge.Trim(s, 95, 900))
		require.NoError(t, err)
		runs, err := lister.Append(nil, samplemerge.Trim(s, 0, 500))
		require.NoError(t, err)

		d, got := decoder{mint: math.MinInt64, maxt: math.MaxInt64}, make([]promql.FPoint, 1)
		allocations := testing.AllocsPerRun(10, func() { got, err = d.appendRun(got[:1], &runs[0]) })
		require.NoError(t, err)
		require.Equal(t, points[10:51], got[1:], "%v", c.Encoding())
		require.Zero(t, allocations, "%v", c.Encoding())
	}
}
