package api

import (
	"io"
	"log/slog"
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

func TestChunksAreChargedBeforeTheirFrameIsComplete(t *testing.T) {
	const count = 100
	metas := make([]chunks.Meta, count)
	for i := range metas {
		metas[i].Chunk = chunkenc.NewXORChunk()
	}
	series := &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(metas...)
	}}
	cfg := memaccount.Config{StateBytes: 1 << 30, DefaultLimit: count * frameChunkBytes / 2}
	charge := memaccount.New(cfg, slog.New(slog.DiscardHandler), nil).NewCharge("a", memaccount.QueryBuffers)
	frames := &chargedFrames{frames: io.Discard, charge: &charge}

	it := chargedSeries{series, frames}.Iterator(nil)
	for it.Next() {
		_, err := frames.Write(nil)
		require.NoError(t, err)
	}
	require.NoError(t, it.Err(), "the chunks of sent frames are not charged")

	read := 0
	for it = (chargedSeries{series, frames}).Iterator(it); it.Next(); {
		read++
	}
	require.Less(t, read, count/2)
	require.Equal(t, errkind.Unprocessable, errkind.Of(it.Err()))
	_, err := frames.Write(nil)
	require.Error(t, err, "an incomplete frame is not sent")
}
