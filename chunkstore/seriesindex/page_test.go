package seriesindex

import (
	"encoding/binary"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

// Readers use 16-bit series numbers, which limits the number of series in a page.
func TestDecodePageRejectsTooManySeries(t *testing.T) {
	for _, n := range []int{maxDecodedSeries, maxDecodedSeries + 1} {
		raw := append(binary.AppendUvarint(nil, uint64(n)), 0) // no labels
		raw = append(raw, make([]byte, 9*n)...)                // hashes, and no chunks
		_, err := decodePage(raw, 0, n, nil)
		if n == maxDecodedSeries {
			require.NoError(t, err)
		} else {
			require.ErrorIs(t, err, ErrCorrupt)
		}
	}
}

func TestDecodePageRejectsInvalidChunkCounts(t *testing.T) {
	for name, counts := range map[string][]uint64{
		"second count exceeds the page": {1, 1000},
		"sum of the counts overflows":   {2, math.MaxUint64},
	} {
		t.Run(name, func(t *testing.T) {
			raw := []byte{2, 0}                     // Two series without labels.
			raw = append(raw, make([]byte, 2*8)...) // Their hashes.
			for _, count := range counts {
				raw = binary.AppendUvarint(raw, count)
			}
			// One valid chunk: explicit position, segment, offset, length, duration and start time.
			raw = append(raw, 1, 0, 0, 1, 0, 0)

			_, err := decodePage(raw, 0, 2, []int64{100})
			require.ErrorIs(t, err, ErrCorrupt)
		})
	}
}
