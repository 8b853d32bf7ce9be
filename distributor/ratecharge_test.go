package distributor

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// newRateLimited returns a distributor with a rate and burst of 1,000 samples, and its clock.
func newRateLimited(t *testing.T) (*Distributor, *time.Time) {
	limits, now := permissiveLimits(), time.Now()
	limits.IngestionRate, limits.IngestionBurstSize, limits.MaxRequestBytes = 1000, 1000, 4<<20
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
	d.now = func() time.Time { return now }
	return d, &now
}

func TestLargeBodyWithFewSamplesUsesRateLimit(t *testing.T) {
	comments := bytes.Repeat([]byte("#\n"), 1<<20)
	uploads := func(encoding string, body []byte, result error) func(*Distributor) {
		return func(d *Distributor) {
			_, _ = upload(d, encoding, body, func(Input, *remotewrite.Request) error { return result })
		}
	}
	posts := func(message any) func(*Distributor) { return func(d *Distributor) { post(t, d, message) } }
	gzipped := compress(t, "gzip", comments)
	wide := []prompb.TimeSeries{{Labels: lset("__name__", strings.Repeat("m", 20_000))}}
	requests := map[string]func(*Distributor){
		"malformed":    uploads("gzip", gzipped, errkind.New(errkind.Invalid, "malformed")),
		"no memory":    uploads("gzip", gzipped, overloaded("no memory")),
		"truncated":    uploads("gzip", gzipped[:len(gzipped)-3], nil),
		"too large":    uploads("gzip", bytes.Repeat(gzipped, 3), nil),
		"one sample":   posts(oneSample("__name__", string(comments))),
		"metadata":     posts(&prompb.WriteRequest{Metadata: []prompb.MetricMetadata{{Help: string(comments)}}}),
		"empty series": posts(&prompb.WriteRequest{Timeseries: make([]prompb.TimeSeries, 4000)}),
		"symbols":      posts(toFormat2(&prompb.WriteRequest{Timeseries: slices.Repeat(wide, 100)})),
	}
	for _, encoding := range contentEncodings {
		requests["comments "+encoding] = uploads(encoding, compress(t, encoding, comments), nil)
	}

	for name, send := range requests {
		t.Run(name, func(t *testing.T) {
			d, now := newRateLimited(t)
			send(d)
			*now = now.Add(2 * time.Second)
			_, err := upload(d, "gzip", []byte("decoding this body would fail"), ignoreBody)
			require.Equal(t, errkind.Limited, errkind.Of(err))

			*now = now.Add(errkind.RetryAfter(err) + time.Millisecond)
			require.Equal(t, http.StatusOK, post(t, d, oneSample("__name__", "m")).Code)
		})
	}
}

func TestRateLimitedTenantCannotKeepDecompressing(t *testing.T) {
	d, now := newRateLimited(t)
	require.Equal(t, http.StatusOK, post(t, d, scrape(5000, 0)).Code)
	body, decoded := compress(t, "zstd", make([]byte, 2<<20)), 0
	for range 30 {
		*now = now.Add(100 * time.Millisecond)
		_, err := upload(d, "zstd", body, func(_ Input, r *remotewrite.Request) error {
			decoded++
			r.Reject("invalid_line", 10_000, "")
			return nil
		})
		require.Equal(t, errkind.Limited, errkind.Of(err))
	}
	require.Equal(t, 1, decoded)

	*now = now.Add(1001 * time.Millisecond)
	require.Equal(t, http.StatusOK, post(t, d, scrape(1, 0)).Code, "rejected requests must not delay the recovery")
}

func TestOrdinaryRequestCostsOnlyItsSamples(t *testing.T) {
	w := scrape(999, 0)
	for i := range w.Timeseries {
		for j := range 35 { // as wide as an Istio series
			w.Timeseries[i].Labels = append(w.Timeseries[i].Labels,
				lset(fmt.Sprint("source_workload_", j), "checkout-7d9f8b6c5d-x2x4z")...)
		}
	}
	for _, message := range []any{w, toFormat2(w)} {
		d, _ := newRateLimited(t)
		require.Less(t, post(t, d, message).Code, 300)
		require.Equal(t, http.StatusOK, post(t, d, scrape(1, 0)).Code)
		require.Equal(t, http.StatusServiceUnavailable, post(t, d, scrape(1, 0)).Code)
	}
}

// runRefunded runs send once for each reason to refund the samples of the series that it receives. It
// then checks whether the tenant is rate-limited.
func runRefunded(t *testing.T, limited bool, send func(*haFixture, prompb.TimeSeries)) {
	for name, prepare := range map[string]func(*haFixture){
		"standby":     func(f *haFixture) { f.send(haSeries("prod", "a", 1)) },
		"drop_series": func(f *haFixture) { f.dropSeries("m") },
		"outage": func(f *haFixture) {
			f.pusher = pusherFunc(func(context.Context, string, *ingesterapi.Batch, *ingesterapi.PushResult) error {
				return overloaded("down")
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runHA(t, func(t *testing.T, f *haFixture) {
				f.limits.IngestionRate, f.limits.IngestionBurstSize, f.limits.MaxRequestBytes = 1, 2, 4<<20
				prepare(f)
				send(f, haSeries("prod", "b", 1))
				response := f.send(currentSeries("__name__", "n")).Body.String()
				require.Equal(t, limited, strings.Contains(response, "ingestion_rate"))
			})
		})
	}
}

// uploadZstd sends a remote write 1.0 body with a higher compression ratio than snappy can reach.
func (f *haFixture) uploadZstd(series []prompb.TimeSeries) {
	body, err := (&prompb.WriteRequest{Timeseries: series}).Marshal()
	require.NoError(f.t, err)
	result, _ := upload(f.Distributor, "zstd", compress(f.t, "zstd", body),
		func(_ Input, r *remotewrite.Request) error {
			r.Buf = body
			return remotewrite.Decode1(r)
		})
	require.Equal(f.t, len(series), result.Sent.Samples())
}

func TestRefundedSamplesDoNotCoverPadding(t *testing.T) {
	random := make([]byte, 2<<20)
	_, err := rand.Read(random)
	require.NoError(t, err)
	for _, padding := range [][]byte{make([]byte, len(random)), random} {
		runRefunded(t, true, func(f *haFixture, s prompb.TimeSeries) {
			body, err := (&prompb.WriteRequest{Timeseries: slices.Repeat([]prompb.TimeSeries{s}, 1000)}).Marshal()
			require.NoError(f.t, err)
			body = protowire.AppendBytes(protowire.AppendTag(body, 15, protowire.BytesType), padding)
			postRaw(f.t, f.Distributor, mediaType, snappy.Encode(nil, body))
		})
	}
}

func TestRefundedSamplesDoNotCoverRepeatedSeries(t *testing.T) {
	runRefunded(t, true, func(f *haFixture, s prompb.TimeSeries) {
		s.Labels = append(s.Labels, lset("padding", strings.Repeat("x", 2000))...)
		f.uploadZstd(slices.Repeat([]prompb.TimeSeries{s}, 1000))
	})
}

func TestRefundedOrdinarySamplesAreFree(t *testing.T) {
	runRefunded(t, false, func(f *haFixture, s prompb.TimeSeries) {
		// The buckets of idle Istio histograms compress very well.
		series := slices.Repeat([]prompb.TimeSeries{s}, 1000)
		for i := range series {
			labels := slices.Concat(s.Labels, lset("le", fmt.Sprint(i%20), "pod", fmt.Sprint(i/20)))
			for j := range 35 {
				labels = append(labels, lset(fmt.Sprint("source_workload_", j), "checkout-7d9f8b6c5d-x2x4z")...)
			}
			series[i].Labels = labels
		}
		f.send(series...)
		f.uploadZstd(series)
	})
}
