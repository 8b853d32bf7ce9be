package distributor

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingesterpb"
	"github.com/duramendb/duramen/internal/errkind"
)

func TestMetadataDoesNotEndAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Like a cluster without a quorum, where metadata is best effort.
		noQuorum := func(ctx context.Context, id string, b *ingesterpb.Batch, r *ingesterpb.PushResult) error {
			if len(b.Floats) > 0 {
				return errkind.New(errkind.Unavailable, "no quorum")
			}
			return acceptAll(ctx, id, b, r)
		}
		d, _ := newTest(t, pusherFunc(noQuorum), openLimits())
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
