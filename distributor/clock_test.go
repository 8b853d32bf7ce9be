package distributor

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// testClock is a Clock with fixed results that records the observed times.
type testClock struct {
	checkErr  error
	ahead     bool
	confirmed bool
	observed  []time.Time
}

func (c *testClock) Check(time.Time) error    { return c.checkErr }
func (c *testClock) Ahead(time.Time) bool     { return c.ahead }
func (c *testClock) Confirmed(time.Time) bool { return c.confirmed }
func (c *testClock) Observe(_ string, remote, _ time.Time, _ bool) {
	c.observed = append(c.observed, remote)
}

// If the local clock may be behind, a request with future samples gets a retryable error. Its valid
// samples are stored, and other rejections remain permanent.
func TestFutureSamplesAreRetriedOnClockSkew(t *testing.T) {
	now := time.Now()
	at := func(name string, at time.Time) prompb.TimeSeries {
		return prompb.TimeSeries{Labels: lset("__name__", name), Samples: []prompb.Sample{{Timestamp: at.UnixMilli()}}}
	}
	ahead := &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{at("up", now), at("down", now.Add(time.Hour))}}
	nameless := &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{at("up", now), at("", now)}}
	clock := &testClock{checkErr: errors.New("it is not 1970")}
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	d.opts = Options{Clock: clock, Clustered: false}

	response := post(t, d, ahead)
	require.Equal(t, http.StatusServiceUnavailable, response.Code)
	require.Contains(t, response.Body.String(), "it is not 1970")
	require.NotEmpty(t, response.Header().Get(headerRetryAfter))
	response = post(t, d, toFormat2(ahead))
	require.Equal(t, http.StatusServiceUnavailable, response.Code)
	require.Equal(t, "1", response.Header().Get(headerSamples))
	require.Equal(t, http.StatusBadRequest, post(t, d, nameless).Code)

	clock.ahead = true // for example after a week of downtime
	require.Equal(t, http.StatusBadRequest, post(t, d, ahead).Code)
	clock.checkErr = nil
	require.Equal(t, http.StatusBadRequest, post(t, d, ahead).Code, "the client's shard must not retry forever")

	d.opts = Options{Clock: clock, Clustered: true}
	require.Equal(t, http.StatusServiceUnavailable, post(t, d, ahead).Code, "no other member has confirmed the clock")
	clock.confirmed = true
	require.Equal(t, http.StatusBadRequest, post(t, d, ahead).Code)
}

func TestOnlyRemoteClientClocksAreObserved(t *testing.T) {
	clock := &testClock{}
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	d.opts = Options{Clock: clock, Clustered: false}
	at := time.UnixMilli(time.Now().UnixMilli())
	body := snappy.Encode(nil, marshal1(t, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels: lset("__name__", "up"), Samples: []prompb.Sample{{Timestamp: at.UnixMilli()}},
	}}}))
	for remote, want := range map[string]int{"192.0.2.1:80": 0, "[::1]:80": 1} {
		clock.observed = nil
		d.clockObservedAt.Store(0)
		ctx := context.WithValue(tenant.WithID(t.Context(), "t"), http.LocalAddrContextKey,
			net.Addr(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 9009}))
		req := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body))
		req.RemoteAddr = remote
		require.Equal(t, http.StatusOK, serve(d, req).Code)
		require.Len(t, clock.observed, want, remote)
	}
}
