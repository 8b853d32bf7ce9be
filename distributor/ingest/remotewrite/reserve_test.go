package remotewrite

import (
	"math"
	"runtime"
	"testing"
	"unsafe"

	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

type grantAll struct{}

func (grantAll) Grant(n int) (int, error) { return n, nil }

func TestLargeBodyAllocatesItsFloatsOnce(t *testing.T) {
	const series, samples = 400, 1000
	var v1 prompb.WriteRequest
	var v2 writev2.Request
	for range series {
		s1, s2 := prompb.TimeSeries{Labels: []prompb.Label{{Name: "a"}}}, writev2.TimeSeries{LabelsRefs: []uint32{0, 0}}
		for range samples {
			s1.Samples = append(s1.Samples, prompb.Sample{Timestamp: 1, Value: 1})
			s2.Samples = append(s2.Samples, writev2.Sample{Timestamp: 1, Value: 1})
		}
		v1.Timeseries, v2.Timeseries = append(v1.Timeseries, s1), append(v2.Timeseries, s2)
	}

	check := func(marshal func() ([]byte, error), decode func(*Request) error) {
		body, err := marshal()
		require.NoError(t, err)
		var r Request
		var before, after runtime.MemStats
		r.Reset(body, math.MaxInt32, grantAll{})
		runtime.ReadMemStats(&before)
		require.NoError(t, decode(&r))
		runtime.ReadMemStats(&after)
		require.Len(t, r.Batch.Floats, series*samples)
		// With the race detector, slices.Grow allocates twice.
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(3*series*samples*unsafe.Sizeof(ingesterapi.Float{})))
	}
	check(v1.Marshal, Decode1)
	check(v2.Marshal, Decode2)
}
