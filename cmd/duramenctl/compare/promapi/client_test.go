package promapi

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func queryHandler(t *testing.T, timeout time.Duration, handler http.HandlerFunc) error {
	server := httptest.NewServer(handler)
	defer server.Close()
	c, err := Open(Config{Server: cli.Server{URL: server.URL}, Timeout: timeout})
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Query(t.Context(), Instant("up", 0))
	return err
}

func TestEndlessResponseIsRejected(t *testing.T) {
	require.ErrorIs(t, queryHandler(t, time.Minute, func(w http.ResponseWriter, _ *http.Request) {
		chunk := make([]byte, 1<<20)
		for err := error(nil); err == nil; {
			_, err = w.Write(chunk)
		}
	}), ErrTooLarge)
}

func TestStalledResponseTimesOut(t *testing.T) {
	require.ErrorIs(t, queryHandler(t, 20*time.Millisecond, func(_ http.ResponseWriter, r *http.Request) {
		r.ParseForm()
		<-r.Context().Done()
	}), ErrNoResult)
}

func TestEmptySeriesDoNotAmplifyMemory(t *testing.T) {
	data := []byte(`{"resultType":"matrix","result":[` + strings.Repeat("{},", 100_000) + `{}]}`)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := decodeResult(data)
	runtime.ReadMemStats(&after)
	require.NoError(t, err)
	require.Less(t, int(after.TotalAlloc-before.TotalAlloc)/len(data), 50)
}

func FuzzDecodeResult(f *testing.F) {
	f.Add(`{"resultType":"string","result":[1,"a"]}`)
	f.Add(`{"resultType":"vector","result":[null,{"value":[1,"NaN"]}]}`)
	f.Add(`{"resultType":"matrix","result":[{"histograms":[[1,{"count":"1","buckets":[[0,"1","+Inf","1"]]}]]}]}`)
	f.Fuzz(func(t *testing.T, data string) {
		result, _ := decodeResult([]byte(data))
		for _, s := range result.Series {
			require.NotEmpty(t, s.Points[0].String())
		}
	})
}
