package leaf

import (
	"testing"

	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
)

func TestDecoderRejectsOtherEncodings(t *testing.T) {
	var d decoder
	for _, c := range []chunkenc.Chunk{
		chunkenc.NewHistogramChunk(), chunkenc.NewFloatHistogramChunk(), chunkenc.NewXOR2Chunk(),
	} {
		_, err := d.append(nil, c)
		require.ErrorIs(t, err, errNotFloats)
	}
}
