package loadverify

import (
	"encoding/binary"
	"hash/crc32"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
)

func TestMatrix(t *testing.T) {
	body := `{"status": "success", "infos": ["x"], "data": {"resultType": "matrix", "result": [
		{"metric": {"b": "é\n\"", "a": "x\\y"}, "values": [[1790000000, "1"], [1790000000.5, "NaN"], [1790000000.123,"-Inf"], [-1.5,"1e+300"]],
		 "histograms": [[1790000000.001, {"count":"3","sum":"-0","buckets":[[0,"1","2","3"],[3,"-1","1","0.5"]]}]]},
		{"values": [], "metric": {}}
	]}}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, body)
	}))
	defer server.Close()
	s := NewServer(server.URL)
	defer s.Close()
	got := map[string][]sample{}
	collect := func(lset labels.Labels, samples []sample) { got[lset.String()] = samples }
	warnings, err := s.query(t.Context(), selection{}, collect)
	require.NoError(t, err)
	require.Empty(t, warnings)
	require.Len(t, got, 2)
	require.Empty(t, got["{}"])
	samples := got[labels.FromStrings("a", `x\y`, "b", "é\n\"").String()]
	times := []int64{}
	for _, s := range samples {
		times = append(times, s.t)
	}
	require.Equal(t, []int64{1790000000000, 1790000000001, 1790000000500, 1790000000123, -1500}, times,
		"floats and histograms are merged without reordering either list")
	require.Equal(t, 1.0, samples[0].v)
	require.True(t, math.IsNaN(samples[2].v))
	require.Equal(t, "histogram Count: 3.000000, Sum: -0.000000, Buckets: [(1,2]:3 [-1,1]:0.5]", samples[1].String())

	for _, bad := range []string{
		body + "x", body[:len(body)-1], `3`, `{"status":"error","error":"no"}`, `{}`,
		strings.Replace(body, `"1"`, `"one"`, 1),
		strings.Replace(body, "matrix", "vector", 1),
	} {
		body = bad
		_, err := s.query(t.Context(), selection{}, collect)
		require.Error(t, err, bad)
	}
}

// frame appends one frame of a streamed remote read response to dst.
func frame(t testing.TB, dst []byte, series ...*prompb.ChunkedSeries) []byte {
	t.Helper()
	raw, err := (&prompb.ChunkedReadResponse{ChunkedSeries: series}).Marshal()
	require.NoError(t, err)
	dst = binary.AppendUvarint(dst, uint64(len(raw)))
	dst = binary.BigEndian.AppendUint32(dst, crc32.Checksum(raw, crc32.MakeTable(crc32.Castagnoli)))
	return append(dst, raw...)
}

func floatChunk(t testing.TB, times ...int64) prompb.Chunk {
	t.Helper()
	c := chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	for _, at := range times {
		app.Append(0, at, float64(at)/2)
	}
	return prompb.Chunk{Type: prompb.Chunk_XOR, Data: c.Bytes(), MinTimeMs: times[0], MaxTimeMs: times[len(times)-1]}
}

func histogramChunk(t testing.TB, at int64) prompb.Chunk {
	t.Helper()
	c := chunkenc.NewHistogramChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	_, _, _, err = app.AppendHistogram(nil, 0, at, &histogram.Histogram{Count: 1, ZeroCount: 1, Sum: 2}, false)
	require.NoError(t, err)
	return prompb.Chunk{Type: prompb.Chunk_HISTOGRAM, Data: c.Bytes(), MinTimeMs: at, MaxTimeMs: at}
}

func TestStream(t *testing.T) {
	one := []prompb.Label{{Name: "a", Value: "1"}}
	two := []prompb.Label{{Name: "a", Value: "2"}}
	data := frame(t, nil,
		&prompb.ChunkedSeries{Labels: one, Chunks: []prompb.Chunk{floatChunk(t, 10, 20), floatChunk(t, 30)}})
	data = frame(t, data, &prompb.ChunkedSeries{Labels: one, Chunks: []prompb.Chunk{histogramChunk(t, 40)}})
	data = frame(t, data, &prompb.ChunkedSeries{Labels: two, Chunks: []prompb.Chunk{floatChunk(t, 5, 50, 60)}})
	got := map[string][]int64{}
	read := func(data []byte) error {
		clear(got)
		set, err := decodeRead(streamedType, data, 20, 50)
		require.NoError(t, err)
		return eachSeries(set, func(lset labels.Labels, samples []sample) {
			require.NotContains(t, got, lset.String(), "a series that spans two frames is reported once")
			got[lset.String()] = []int64{}
			for _, s := range samples {
				got[lset.String()] = append(got[lset.String()], s.t)
			}
		})
	}
	require.NoError(t, read(data))
	require.Equal(t, map[string][]int64{`{a="1"}`: {20, 30, 40}, `{a="2"}`: {50}}, got)
	require.Error(t, read(data[:len(data)-1]))
	data[len(data)-1] ^= 1
	require.Error(t, read(data), "the CRC differs")

	_, err := decodeRead("text/html", nil, 0, 0)
	require.ErrorContains(t, err, "text/html")
}
