package leaf

import (
	"sync"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
)

// maxPooledElements bounds the capacity of the slices that Buffers keeps. Only unusually long
// series and windows need larger slices, and those are left to the garbage collector.
const maxPooledElements = 1 << 16

// Buffers recycles the working memory of evaluations between queries. It keeps no references to
// labels or chunks. Evaluations overwrite recycled samples and rows before they read them, so
// tenants can share one Buffers.
//
// The zero value is ready to use. It is safe for concurrent use.
type Buffers struct {
	batches sync.Pool // of *batch
	windows sync.Pool // of *windowBuffers
}

// windowBuffers holds the slices of a window while no evaluator uses them.
type windowBuffers struct {
	points []promql.FPoint
	xor    xorchunk.Decoder   // its buffer holds one chunk
	packed *packchunk.Decoder // finds decoded timestamps by their content; may be nil
}

// getBatch returns an empty batch.
func (p *Buffers) getBatch() *batch {
	if b, ok := p.batches.Get().(*batch); ok {
		return b
	}
	return &batch{}
}

// putBatch recycles a batch that has been emptied.
func (p *Buffers) putBatch(b *batch) {
	if max(cap(b.rows), cap(b.runs), cap(b.differences.buckets)) <= maxPooledElements {
		p.batches.Put(b)
	}
}

// equip gives recycled slices to a new window.
func (p *Buffers) equip(w *window) {
	if b, ok := p.windows.Get().(*windowBuffers); ok {
		w.points, w.xor, w.packed = b.points[:0], b.xor, b.packed
	}
}

// recycle takes the slices of a window that is no longer used.
func (p *Buffers) recycle(w *window) {
	if cap(w.points) <= maxPooledElements {
		p.windows.Put(&windowBuffers{w.points, w.xor, w.packed})
	}
}
