package httpserver

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/util/httputil"
	"github.com/stretchr/testify/require"
)

// All cases share one Compressor, so they also check that a reused stream starts empty.
func TestCompressorNegotiatesEncoding(t *testing.T) {
	var c Compressor
	for i, tc := range []struct {
		accept     []string
		size       int
		compressed bool
	}{
		{[]string{"gzip"}, minCompressedBytes, true},
		{[]string{"gzip"}, minCompressedBytes - 1, false},
		{[]string{"gzip"}, 0, false},
		{[]string{"deflate, GZIP , br"}, 1 << 20, true},
		{[]string{"br", "gzip; q=0.5"}, 5000, true},
		{[]string{"gzip;q=0"}, 5000, false},
		{[]string{"*, gzip; Q=0.000"}, 5000, false},
		{[]string{"gzip;q=x"}, 5000, false},
		{[]string{"deflate"}, 5000, false},
		{nil, 5000, false},
	} {
		body := strings.Repeat(strconv.Itoa(i), tc.size)
		plain := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusTeapot)
			if body != "" {
				_, _ = io.WriteString(w, body)
			}
		})

		for _, next := range []http.Handler{plain, httputil.CompressionHandler{Handler: plain}} {
			r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil), httptest.NewRecorder()
			r.Header["Accept-Encoding"] = tc.accept
			c.Handler(next).ServeHTTP(w, r)

			response := w.Result()
			require.Equal(t, tc.accept, r.Header["Accept-Encoding"])
			require.Equal(t, http.StatusTeapot, response.StatusCode, tc)
			require.Equal(t, []string{"Accept-Encoding"}, response.Header["Vary"], tc)
			var reader io.Reader = response.Body
			if tc.compressed {
				require.Equal(t, "gzip", response.Header.Get("Content-Encoding"), tc)
				var err error
				reader, err = gzip.NewReader(reader)
				require.NoError(t, err)
			} else {
				require.Empty(t, response.Header.Get("Content-Encoding"), tc)
			}
			got, err := io.ReadAll(reader)
			require.NoError(t, err)
			require.Equal(t, body, string(got), tc)
			require.NoError(t, response.Body.Close())
		}
	}
}

func TestUnfinishedResponsesHoldFewCompressors(t *testing.T) {
	var c Compressor
	body := make([]byte, minCompressedBytes)
	// serve keeps n responses unfinished at the same time, and returns how many were compressed.
	var serve func(n int) int
	serve = func(n int) (compressed int) {
		r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil), httptest.NewRecorder()
		r.Header.Set("Accept-Encoding", "gzip")
		c.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if _, _ = w.Write(body); n == 0 {
				panic(http.ErrAbortHandler)
			} else if n > 1 {
				compressed = serve(n - 1)
			}
		})).ServeHTTP(w, r)
		if w.Header().Get("Content-Encoding") == "gzip" {
			return compressed + 1
		}
		require.Equal(t, body, w.Body.Bytes())
		return compressed
	}

	require.Panics(t, func() { serve(0) })
	for range 2 {
		require.Equal(t, maxCompressions(), serve(maxCompressions()+3))
	}
}
