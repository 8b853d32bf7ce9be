package distributor

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

func TestStalledPushFailsTheWritesCheck(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		stall := func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			<-release
			return acceptAll(ctx, id, b, r)
		}
		d, _ := newTestDistributor(t, pusherFunc(stall), permissiveLimits())
		body, err := scrape(1, 0).Marshal()
		require.NoError(t, err)
		req := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(snappy.Encode(nil, body)))
		go serve(d, req.WithContext(tenant.WithID(t.Context(), "t")))
		synctest.Wait()
		require.NoError(t, d.CheckWrites())

		time.Sleep(30 * time.Second)
		require.ErrorContains(t, d.CheckWrites(), "stalled")
		close(release)
		synctest.Wait()
		require.NoError(t, d.CheckWrites())
	})
}

func TestPersistentUnavailabilityFailsTheWritesCheck(t *testing.T) {
	for cause, held := range map[string]int64{"no quorum": 0, "max_inflight_bytes": 1 << 29} {
		faketime.Test(t, func(t *testing.T) {
			reject := func(context.Context, string, *ingesterapi.Batch, *ingesterapi.PushResult) error {
				return errkind.New(errkind.Unavailable, "no quorum")
			}
			d, _ := newTestDistributor(t, pusherFunc(reject), permissiveLimits())
			account := d.inflight.NewAccount("t")
			defer account.Close()
			require.NoError(t, account.Charge(held))
			for range 5 {
				require.NoError(t, d.CheckWrites())
				time.Sleep(5 * time.Second)
				require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(1, 0)).Code)
			}
			require.ErrorContains(t, d.CheckWrites(), cause)
		})
	}
}

func TestRateLimitedSamplesAreCountedAndLogged(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		limits := permissiveLimits()
		limits.IngestionRate, limits.IngestionBurstSize = 0.001, 1
		d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
		var log bytes.Buffer
		d.log = slog.New(slog.NewTextHandler(&log, nil))
		require.Equal(t, http.StatusOK, post(t, d, scrape(10, 0)).Code)
		require.NoError(t, d.CheckEvents("tenant limits"))

		for range 5 {
			time.Sleep(15 * time.Second)
			require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(7, 0)).Code)
		}
		require.Equal(t, 35.0, testutil.ToFloat64(d.metrics.rateLimited.WithLabelValues("t")))
		require.Equal(t, 45.0, testutil.ToFloat64(d.metrics.received.WithLabelValues("t")))
		require.Equal(t, 2, strings.Count(log.String(), "samples rejected by the rate limit"), "one line per minute")
		require.Contains(t, log.String(), "tenant=t samples=28")
		require.Equal(t, health.Warning, health.StateOf(d.CheckEvents("tenant limits")))
		require.NoError(t, d.CheckWrites(), "the process is not at fault")

		time.Sleep(2 * time.Minute)
		require.NoError(t, d.CheckEvents("tenant limits"))
	})
}

func TestFloodIsRejectedUnread(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		limits := permissiveLimits()
		limits.IngestionRate, limits.IngestionBurstSize = 1, 1
		d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
		raw, err := scrape(2000, 0).Marshal()
		require.NoError(t, err)
		body := snappy.Encode(nil, raw)
		require.Equal(t, http.StatusOK, postRaw(t, d, "", body).Code)

		decoded := countedBytesPerSecond/len(body) + 1
		for range decoded {
			require.Equal(t, http.StatusServiceUnavailable, postRaw(t, d, "", body).Code)
		}
		garbage := bytes.Repeat([]byte{0xff}, len(body))
		require.Equal(t, http.StatusServiceUnavailable, postRaw(t, d, "", garbage).Code)
		require.InDelta(t, 2000*(decoded+1), testutil.ToFloat64(d.metrics.rateLimited), 0)
		require.InDelta(t, 2000*(decoded+2), testutil.ToFloat64(d.metrics.received), 0)

		time.Sleep(time.Second)
		require.Equal(t, http.StatusBadRequest, postRaw(t, d, "", garbage).Code, "requests are decoded again")
	})
}
