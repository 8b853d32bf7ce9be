package reader

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// The first chunk of a series has a valid checksum but invalid content. The iterator must fail
// instead of returning only the samples of the later chunks.
func TestUndecodableChunkReturnsError(t *testing.T) {
	f := &fixture{bkt: bucket.NewInMemory()}
	f.add(t, writeBlock(t, rand.New(rand.NewPCG(1, 1)), t.TempDir(), 1, 0, 30_000, 30))
	breakFirstChunk(t, f)
	q, err := f.reader(t, f.bkt).Querier(tenantID, f.blocks, nil, 0, 30_000)
	require.NoError(t, err)
	defer func() { require.NoError(t, q.Close()) }()
	all := labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
	for name, read := range map[string]func(chunkenc.Iterator){
		"next": func(it chunkenc.Iterator) {
			for it.Next() != chunkenc.ValNone {
				_ = it.AtT()
			}
		},
		"seek": func(it chunkenc.Iterator) {
			for at := int64(0); it.Seek(at) != chunkenc.ValNone; at += 900 {
				_ = it.AtT()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			set := q.Select(t.Context(), false, &storage.SelectHints{Start: 0, End: 30_000}, all)
			require.True(t, set.Next())
			it := set.At().Iterator(nil)
			read(it)
			require.ErrorIs(t, it.Err(), ErrCorrupt)
			require.Equal(t, errkind.Corrupt, errkind.Of(it.Err()))
		})
	}
}

// breakFirstChunk corrupts the first chunk of the fixture's only block and updates its checksum.
// The chunk then claims more samples than it holds.
func breakFirstChunk(t *testing.T, f *fixture) {
	t.Helper()
	key := segmentKey(f.blocks[0].ULID)
	segment := readAll(t, f.bkt, key)
	data, enc, err := decodeRecord(segment[chunks.SegmentHeaderSize:])
	require.NoError(t, err)
	require.Equal(t, chunkenc.EncXOR, enc)
	size := len(encodeRecord(enc, data))
	data = bytes.Clone(data)
	binary.BigEndian.PutUint16(data, 60_000)
	for i := 90; i < len(data); i++ {
		data[i] = 0xff
	}
	copy(segment[chunks.SegmentHeaderSize:], encodeRecord(enc, data))
	require.Less(t, chunks.SegmentHeaderSize+size, len(segment), "more chunks must follow")
	put(t, f.bkt, key, segment)
}
