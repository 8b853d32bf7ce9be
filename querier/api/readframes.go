package api

import (
	"cmp"
	"io"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// frameCopies counts the chunks of a frame and its encoded message.
	frameCopies = 2
	// frameChunkBytes is the memory of a chunk in a frame, in addition to its data.
	frameChunkBytes = 256
)

// chargedFrames charges the frames of a streamed remote read to the tenant. It charges the chunks while a frame
// collects them, because a few packed chunks can expand to a whole frame.
type chargedFrames struct {
	frames io.Writer
	charge *memaccount.Charge

	collected int64 // memory of the chunks since the last frame
	err       error // of a rejected charge
}

func (w *chargedFrames) reach(bytes int64) error {
	if w.err == nil && bytes > w.charge.Bytes() {
		w.err = w.charge.ResizeOrReject(bytes)
	}
	return w.err
}

// Write charges a frame before it waits for the client.
func (w *chargedFrames) Write(frame []byte) (int, error) {
	if err := w.reach(frameCopies * int64(len(frame))); err != nil {
		return 0, err
	}
	w.collected = 0
	return w.frames.Write(frame)
}

// watch returns a set that charges each chunk of set. Its iterators fail if a charge is rejected.
func (w *chargedFrames) watch(set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
	w.collected, w.err = 0, nil
	return chargedSet{set, w}
}

type chargedSet struct {
	storage.ChunkSeriesSet

	frames *chargedFrames
}

func (s chargedSet) At() storage.ChunkSeries { return chargedSeries{s.ChunkSeriesSet.At(), s.frames} }

type chargedSeries struct {
	storage.ChunkSeries

	frames *chargedFrames
}

func (s chargedSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*chargedChunks)
	if !ok {
		it = &chargedChunks{}
	}
	it.Iterator, it.frames = s.ChunkSeries.Iterator(it.Iterator), s.frames
	return it
}

type chargedChunks struct {
	chunks.Iterator

	frames *chargedFrames
}

func (it *chargedChunks) Next() bool {
	if !it.Iterator.Next() {
		return false
	}
	it.frames.collected += frameChunkBytes
	if c := it.At().Chunk; c != nil {
		it.frames.collected += frameCopies * int64(len(c.Bytes()))
	}
	return it.frames.reach(it.frames.collected) == nil
}

func (it *chargedChunks) Err() error { return cmp.Or(it.frames.err, it.Iterator.Err()) }
