// Package chunkdigest computes the digest with which queriers compare replicas without transferring
// them. Select serves an ingesterapi.DigestRequest.
//
// A digest covers the encoded bytes of the chunks, because hashing them is cheaper than sending them,
// and decoding them is not. Replicas that have received the same samples in the same order have the
// same chunks.
//
// The hashes are part of the read protocol. A release that changes them needs a new feature.
package chunkdigest

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// maxWork bounds the CPU time of a digest, because the limits of a query apply only to streamed series.
	// Each hashed byte counts as 1.
	maxWork = 1 << 26
	// seriesWork is the work of selecting one series.
	seriesWork = 256
	// sampleWork and histogramByteWork are the work of encoding a chunk again. One byte of a histogram chunk
	// can hold 8 buckets.
	sampleWork, histogramByteWork = 16, 64
)

// Select returns the series and the digest with which an ingester responds to request. The series are
// sorted by labels. The digest is nil if it was not requested, if the selection
// is too large, or if it has warnings. The set then has all requested series, even with request.Only.
//
// Select calls open twice for a large selection, so that no process has to buffer it until the digest is
// known. The second set must have every sample of the first. Chunks must stay valid after their iterator
// has advanced.
func Select(
	ctx context.Context, request ingesterapi.DigestRequest, open func(sorted bool) storage.ChunkSeriesSet,
) (storage.ChunkSeriesSet, *ingesterapi.Digest, error) {
	if request.Key == 0 {
		return open(true), nil, nil
	}
	h := &hasher{key: request.Key}
	if request.Partitions != 0 {
		return &partitionSet{ChunkSeriesSet: open(true), ctx: ctx, hasher: h, wanted: request.Partitions}, nil, nil
	}

	retained := &retainedSet{dropped: request.Only}
	digest, err := h.digest(ctx, open(false), retained)
	switch {
	case err != nil:
		return nil, nil, fmt.Errorf("compute digest: %w", err)
	case digest != nil && request.Only:
		return storage.EmptyChunkSeriesSet(), digest, nil
	case digest != nil && !retained.dropped:
		retained.sort()
		return retained, digest, nil
	}
	return open(true), digest, nil
}

// hasher hashes labels and chunks with one key. It is not safe for concurrent use.
type hasher struct {
	key    uint64
	state  xxhash.Digest
	buffer []byte
	work   int
}

// digest reads set into retained, and returns the digest of its chunks. It returns nil after maxWork. It also
// returns nil if set has warnings, because only a series stream can deliver them.
func (h *hasher) digest(
	ctx context.Context, set storage.ChunkSeriesSet, retained *retainedSet,
) (*ingesterapi.Digest, error) {
	var (
		digest ingesterapi.Digest
		metas  chunks.Iterator
	)
	for h.work <= maxWork && set.Next() {
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}

		series := set.At()
		seed, partition := h.hashLabels(series.Labels())
		retained.addSeries(series.Labels())
		for metas = series.Iterator(metas); h.work <= maxWork && metas.Next(); {
			digest[partition] += h.hashChunk(seed, metas.At())
			retained.addChunk(metas.At())
		}
		if err := metas.Err(); err != nil {
			return nil, fmt.Errorf("read the chunks of series %s: %w", series.Labels(), err)
		}
	}

	if err := set.Err(); err != nil || h.work > maxWork || len(set.Warnings()) > 0 {
		return nil, err
	}
	return &digest, nil
}

// hashLabels returns the hash and the partition of a series.
func (h *hasher) hashLabels(lset labels.Labels) (sum uint64, partition int) {
	h.buffer = h.buffer[:0]
	lset.Range(func(l labels.Label) {
		h.buffer = rpcframe.AppendText(rpcframe.AppendText(h.buffer, l.Name), l.Value)
	})
	h.work += seriesWork
	sum = h.hash(h.key, nil)
	return sum, int(sum % uint64(len(ingesterapi.Digest{})))
}

// hashChunk returns the hash of a chunk of the series whose hash is seed.
func (h *hasher) hashChunk(seed uint64, m chunks.Meta) uint64 {
	h.buffer = append(h.buffer[:0], byte(m.Chunk.Encoding()))
	h.buffer = binary.LittleEndian.AppendUint64(h.buffer, uint64(m.MinTime))
	h.buffer = binary.LittleEndian.AppendUint64(h.buffer, uint64(m.MaxTime))
	h.work += encodingWork(m)
	return h.hash(seed, m.Chunk.Bytes())
}

// encodingWork returns the work that the TSDB has spent on producing a chunk. A chunk without a reference is
// not stored, but was merged from chunks that overlap, such as those of out-of-order samples.
func encodingWork(m chunks.Meta) int {
	switch {
	case m.Ref != 0:
		return 0
	case packchunk.HoldsFloats(m.Chunk.Encoding()):
		return m.Chunk.NumSamples() * sampleWork
	default:
		return m.Chunk.NumSamples()*sampleWork + len(m.Chunk.Bytes())*histogramByteWork
	}
}

// hash returns the hash of h.buffer followed by data.
func (h *hasher) hash(seed uint64, data []byte) uint64 {
	h.work += len(h.buffer) + len(data)
	h.state.ResetWithSeed(seed)
	_, _ = h.state.Write(h.buffer) // Write never fails.
	_, _ = h.state.Write(data)
	return h.state.Sum64()
}

// partitionSet skips the series of unwanted partitions, without reading their chunks.
type partitionSet struct {
	storage.ChunkSeriesSet

	ctx     context.Context //nolint:containedctx // The set outlives the call of Select.
	hasher  *hasher
	wanted  ingesterapi.Partitions
	current storage.ChunkSeries
	err     error
}

func (s *partitionSet) Next() bool {
	for s.ChunkSeriesSet.Next() {
		if s.ctx.Err() != nil {
			s.err = context.Cause(s.ctx)
			return false
		}
		s.current = s.ChunkSeriesSet.At()
		if _, partition := s.hasher.hashLabels(s.current.Labels()); s.wanted.Has(partition) {
			return true
		}
	}
	s.err = s.ChunkSeriesSet.Err()
	return false
}

func (s *partitionSet) At() storage.ChunkSeries { return s.current }
func (s *partitionSet) Err() error              { return s.err }
