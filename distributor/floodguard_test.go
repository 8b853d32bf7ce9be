package distributor

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
)

func TestSamplesRejectedDuringPauseAreCounted(t *testing.T) {
	for _, before := range []int{1, 5000} { // The large body is admitted, or is itself rate-limited.
		d, _ := newRateLimited(t)
		post(t, d, scrape(before, 0))
		post(t, d, oneSample("__name__", strings.Repeat("m", 2<<20)))

		require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(500, 0)).Code)
		require.InDelta(t, 625, testutil.ToFloat64(d.metrics.rateLimited), 375, "within a factor of 2")
	}
}

func TestUnreadRequestCountsAsAtLeastOneSample(t *testing.T) {
	var paused, flooded floodGuard
	now := time.Now()
	paused.pause(now, time.Second)
	flooded.add(countedBytesPerSecond, 0, now)
	for _, g := range []*floodGuard{&paused, &flooded} {
		for _, bytes := range []int64{-1, 1, 1000} {
			samples, exceeded := g.estimate(bytes, now)
			require.True(t, exceeded)
			require.Positive(t, samples)
		}
	}
}
