package distributor

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
)

func TestShortenedResourceIsNoProblem(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	d.recordWarnings(d.tenants.Get("t", 0), []remotewrite.Warning{
		{Reason: WarningResourceTooLarge}, {Reason: warningReducedResolution},
	})
	require.Equal(t, []tenant.Problem{
		{Tenant: "t", Kind: tenant.WriteWarnings, Reason: warningReducedResolution, Value: 1},
	}, d.Problems(tenant.Selection{}))
}

// BenchmarkClientTracking measures only the work that data health adds to a request. The samples are old, which
// is the slower case.
func BenchmarkClientTracking(b *testing.B) {
	d, _ := newTestDistributor(b, pusherFunc(acceptWithoutAlloc), permissiveLimits())
	r := d.newRequest(format1)
	defer r.release()
	r.begin("t", d.now())
	r.compressed = snappy.Encode(nil, marshal1(b, scrape(perRequest, 0)))
	require.NoError(b, r.decode())
	d.now = func() time.Time { return time.Now().Add(time.Hour) }

	tracker := clients.New(time.Now, slog.New(slog.DiscardHandler), nil)
	handler := tracker.Observe(http.HandlerFunc(func(_ http.ResponseWriter, req *http.Request) {
		w := clients.WriteOf(req.Context())
		r.labeler.describeClient(w)
		describeResult(w, &WriteResult{}, nil)
	}))
	req := httptest.NewRequestWithContext(tenant.WithID(b.Context(), "t"), http.MethodPost, "/", nil)
	begin := cputime.Used()
	for b.Loop() {
		handler.ServeHTTP(nil, req)
	}
	reportPerSample(b, begin)
}
