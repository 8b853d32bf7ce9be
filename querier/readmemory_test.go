package querier

import (
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

// All queries of a non-streamed remote read share one memory limit. A streamed response holds no
// samples and is not limited.
func TestNonStreamedRemoteReadHonorsMemoryLimit(t *testing.T) {
	const one = 50 * (seriesBytes + sourceBytes + 60*readSampleBytes) // excluding labels
	query := readQuery(defaultCut, now.UnixMilli(), matchAll)
	for _, c := range []struct {
		name            string
		queries         int
		bytes           int64
		status, retries int
	}{
		{"no limit", 1, 0, 200, 0},
		{"small slot", 1, 8 * one * 11 / 10, 200, 0},
		{"large slot", 1, 2 * one * 11 / 10, 200, 1},
		{"too large", 1, 2 * one * 9 / 10, 422, 1},
		{"too large in total", 2, 2 * one * 11 / 10, 422, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			q, h := withMemory(t, 50, c.bytes)
			queries := make([]*prompb.Query, c.queries)
			for i := range queries {
				queries[i] = query
			}
			w := read(t, h, readRequest(t, nil, queries...))
			require.Equal(t, c.status, w.Code, w.Body)
			require.InDelta(t, c.retries, q.metric(t, "memory_retries_total"), 0)
			if c.status != http.StatusOK {
				require.Contains(t, w.Body.String(), "bytes of memory, which exceeds the limit of")
				require.InDelta(t, 1, q.metric(t, "too_large_queries_total"), 0)
			}
			require.Equal(t, http.StatusOK,
				read(t, h, readRequest(t, []prompb.ReadRequest_ResponseType{streamed}, query)).Code)
			requireNoneRunning(t, q)
		})
	}
}

// Listed label names and values must count towards the memory limit.
func TestLabelValuesHonorMemoryLimit(t *testing.T) {
	const one = 500 * (stringBytes + 3*3) // "0" to "499"
	for _, c := range []struct {
		bytes           int64
		status, retries int
	}{{0, 200, 0}, {8 * one, 200, 0}, {2 * one, 200, 1}, {2 * one * 9 / 10, 422, 1}} {
		q, h := withMemory(t, 500, c.bytes)
		w := querytest.Do(t, h, http.MethodGet, "label/i/values", querytest.Form("start="+querytest.Ago(11*time.Hour)))
		require.Equal(t, c.status, w.Code, w.Body)
		require.InDelta(t, c.retries, q.metric(t, "memory_retries_total"), 0)
		if c.status != http.StatusOK {
			require.Contains(t, w.Body.String(),
				"bytes of memory, which exceeds the limit of 25650 (querier.memory_fraction)")
		}
		require.Equal(t, http.StatusOK,
			querytest.Do(t, h, http.MethodGet, "labels", querytest.Form("start="+querytest.Ago(11*time.Hour))).Code)
		requireNoneRunning(t, q)
	}
}
