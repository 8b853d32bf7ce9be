package distributor

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"testing/iotest"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMetadataDoesNotEndAnOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		// Like a cluster without a quorum, where metadata is best effort.
		noQuorum := func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			if len(b.Floats) > 0 {
				return errkind.New(errkind.Unavailable, "no quorum")
			}
			return acceptAll(ctx, id, b, r)
		}
		d, _ := newTestDistributor(t, pusherFunc(noQuorum), permissiveLimits())
		metadata := &prompb.WriteRequest{Metadata: []prompb.MetricMetadata{{MetricFamilyName: "a"}}}
		start := time.Now()
		for range 5 {
			require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(1, 0)).Code)
			require.Equal(t, http.StatusOK, post(t, d, metadata).Code)
			time.Sleep(10 * time.Second)
		}

		require.True(t, d.WriteStatus(false).HasOutage)
		status := d.WriteStatus(true).Tenants["t"]
		require.Equal(t, start.UnixMilli(), status.OutageStart)
		require.Equal(t, start.Add(40*time.Second).UnixMilli(), status.OutageEnd)
	})
}

func TestFailedUploadIsNotAnOutage(t *testing.T) {
	for _, readErr := range []error{io.ErrUnexpectedEOF, os.ErrDeadlineExceeded, context.Canceled} {
		faketime.Test(t, func(t *testing.T) {
			d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
			ctx, cancel := context.WithCancel(tenant.WithID(t.Context(), "t"))
			defer cancel()
			want := errkind.Unavailable
			if errkind.Of(readErr) == errkind.Canceled {
				want = errkind.Canceled
				cancel()
			}
			for range 5 {
				req := httptest.NewRequestWithContext(ctx, http.MethodPost, "/api/v1/push", iotest.ErrReader(readErr))
				response := httptest.NewRecorder()
				d.Handler().ServeHTTP(response, req)
				require.Equal(t, want.HTTPStatus(), response.Code)
				time.Sleep(10 * time.Second)
			}
			require.False(t, d.WriteStatus(false).HasOutage, readErr)
		})
	}
}
