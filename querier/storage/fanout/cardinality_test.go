package fanout

import (
	"slices"
	"strconv"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestCountDistinct(t *testing.T) {
	// part returns the response of an ingester that has the values in [first, end) and lists at
	// most 10,000 hashes.
	part := func(first, end int) ingesterapi.LabelCardinality {
		var hashes []uint64
		for value := first; value < end; value++ {
			hashes = append(hashes, xxhash.Sum64String(strconv.Itoa(value)))
		}
		slices.Sort(hashes)
		return ingesterapi.LabelCardinality{ValueCount: uint64(len(hashes)), Hashes: hashes[:min(len(hashes), 10_000)]}
	}

	count, approximate := countDistinct([]ingesterapi.LabelCardinality{part(0, 10_000), part(5_000, 12_000)})
	require.False(t, approximate)
	require.EqualValues(t, 12_000, count)

	count, approximate = countDistinct([]ingesterapi.LabelCardinality{
		part(0, 100_000), part(50_000, 250_000), part(250_000, 259_000),
	})
	require.True(t, approximate)
	require.InEpsilon(t, 259_000, count, 0.03)
}
