package distributor

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/golang/snappy"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
)

// BenchmarkServe1 measures the HTTP handler with all series cached. Unlike BenchmarkPush1, it
// includes reading the body and charging its memory.
func BenchmarkServe1(b *testing.B) {
	d, _ := newTestDistributor(b, pusherFunc(acceptWithoutAlloc), permissiveLimits())
	body := snappy.Encode(nil, marshal1(b, scrape(perRequest, 0)))
	req := httptest.NewRequestWithContext(tenant.WithID(b.Context(), "t"), http.MethodPost, "/", bytes.NewReader(body))
	b.ReportAllocs()
	begin := cputime.Used()
	for b.Loop() {
		req.Body = io.NopCloser(bytes.NewReader(body))
		if w := serve(d, req); w.Code != http.StatusOK {
			b.Fatal(w.Body)
		}
	}
	reportPerSample(b, begin)
}
