package seriesrpc

import (
	"math"
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// The test fills all fields by reflection, so it fails if the encoding omits a new field.
func TestBinaryHeaderKeepsEveryField(t *testing.T) {
	headers := []Opened{{}, {Held: ingesterapi.Coverage{Stored: []ingesterapi.CommitCounts{}}}}
	r := rand.New(rand.NewSource(1))
	for range 20 {
		v, _ := quick.Value(reflect.TypeFor[Opened](), r)
		o := v.Interface().(Opened)
		o.Sets &= math.MaxInt32
		if o.Digest != nil {
			o.Digest[r.Intn(len(o.Digest))] = 0
		}
		headers = append(headers, o)
	}

	for _, want := range headers {
		data := want.appendBinary(nil)
		got, err := decodeOpened(data)
		require.NoError(t, err)
		require.Equal(t, want, got)

		for _, damaged := range [][]byte{data[:len(data)/2], data[:len(data)-1], append(data, 0)} {
			_, err = decodeOpened(damaged)
			require.Error(t, err)
		}
	}
}

func FuzzBinaryHeader(f *testing.F) {
	stored := []ingesterapi.CommitCounts{{Life: 1, Counts: []uint32{2}}}
	f.Add((&Opened{Held: ingesterapi.Coverage{Stored: stored}, Digest: &ingesterapi.Digest{3: 4}}).appendBinary(nil))
	sums := &ingesterapi.SampleSums{From: 1, Intervals: []ingesterapi.IntervalSum{{Interval: 2, Sum: 3}}}
	f.Add((&Opened{Held: ingesterapi.Coverage{Life: 1, Sums: sums}}).appendBinary(nil))
	f.Fuzz(func(t *testing.T, data []byte) {
		if o, err := decodeOpened(data); err == nil {
			again, err := decodeOpened(o.appendBinary(nil))
			require.NoError(t, err)
			require.Equal(t, o, again)
		}
	})
}
