package distributor

import (
	"context"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
)

func TestDeferredSamplesFailTheRequest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		limits := permissiveLimits()
		limits.IngestionRate, limits.IngestionBurstSize = 0.001, 18
		deferFirst := func(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			r.Floats = len(b.Floats) - 1
			r.Rejected = []ingesterapi.Rejection{{Reason: ingesterapi.ReasonDeferred, Floats: 1, Samples: []int32{0}}}
			return nil
		}
		d, _ := newTestDistributor(t, pusherFunc(deferFirst), limits)
		for range 5 {
			w := post(t, d, toFormat2(scrape(5, 0)))
			require.Equal(t, http.StatusServiceUnavailable, w.Code)
			require.Regexp(t, `^[12]\d$`, w.Header().Get(headerRetryAfter), "10 seconds plus jitter")
			require.Equal(t, "4", w.Header().Get(headerSamples))
			time.Sleep(10 * time.Second)
		}
		require.Empty(t, d.Rejections())
		require.NoError(t, d.CheckWrites())
		require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(5, 0)).Code, "stored samples must count")
	})
}
