package distributor

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// filler adds strings and labels to a request, like the fill function of a Write call. It fails the
// test on errors.
type filler struct {
	t testing.TB
	r *remotewrite.Request
}

func (f filler) text(s string) remotewrite.Span {
	span, err := remotewrite.CopyToBuf(f.r, s)
	require.NoError(f.t, err)
	return span
}

func (f filler) labels(kv ...string) remotewrite.Span {
	var b []byte
	for i := 0; i < len(kv); i += 2 {
		b = remotewrite.AppendLabel(b, kv[i], kv[i+1])
	}
	return f.text(string(b))
}

// TestWrite writes every kind of data that a request can hold. It writes twice, so that the second
// write uses cached series.
func TestWrite(t *testing.T) {
	at, many := time.Now().UnixMilli(), 10_000
	var got ingesterapi.Batch
	pusher := pusherFunc(func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
		require.Equal(t, "team-a", id)
		got = *b
		got.Series, got.Metadata, got.Exemplars = append([]ingesterapi.Series(nil), b.Series...),
			append([]ingesterapi.Metadata(nil), b.Metadata...), append([]ingesterapi.Exemplar(nil), b.Exemplars...)
		return acceptAll(ctx, id, b, r)
	})
	d, _ := newTestDistributor(t, pusher, permissiveLimits())
	fill := func(r *remotewrite.Request) error {
		f := filler{t, r}
		add := func(t int64, lset remotewrite.Span) {
			require.NoError(f.t, r.AddFloat(ingesterapi.Float{T: t, V: 1}))
			require.NoError(f.t, r.EndSeries(lset))
		}
		for i := range many {
			add(at, f.labels("zone", "b", "__name__", fmt.Sprintf("m%d", i)))
		}
		add(at, f.labels("no", "name"))
		add(at+time.Hour.Milliseconds(), f.labels("__name__", "ahead"))
		require.NoError(t, r.AddExemplar(remotewrite.Exemplar{T: at, V: 3, Labels: f.labels("trace_id", "abc")}))
		require.NoError(t, r.AddHistogram(ingesterapi.Histogram{T: at, H: &histogram.Histogram{Schema: 1, Count: 0}}))
		require.NoError(t, r.EndSeries(f.labels("__name__", "h")))
		return r.AddMetadata(remotewrite.Metadata{
			Type: typeHistogram, Family: f.text("h"), Help: f.text("Sizes."), Unit: f.text("bytes"),
		})
	}
	for _, known := range []bool{false, true} {
		v, err := d.Write(t.Context(), "team-a", "other", fill)
		require.NoError(t, err)
		require.Equal(t, Counts{many + 2, 1, 1}, v.Sent)
		require.Equal(t, Counts{many, 1, 1}, v.Stored)
		require.Len(t, v.Rejected, 2)
		require.Equal(t, []any{ingesterapi.ReasonMissingName, 1}, []any{v.Rejected[0].Reason, v.Rejected[0].Samples})
		require.Contains(t, v.Rejected[0].Example, `{no="name"}`)
		require.Equal(t, []any{ingesterapi.ReasonTooFarInFuture, 1}, []any{v.Rejected[1].Reason, v.Rejected[1].Samples})
		require.Contains(t, v.Explain(), fmt.Sprintf("2 of %d samples were discarded", many+3))
		require.Equal(t, []ingesterapi.Metadata{{Family: "h", Type: "histogram", Help: "Sizes.", Unit: "bytes"}},
			got.Metadata)
		require.Equal(t, labels.FromStrings("trace_id", "abc"), got.Exemplars[0].Labels)
		require.Len(t, got.Series, many+1)
		require.Equal(t, known, got.Series[0].Ref != 0)
		if !known {
			require.Equal(t, labels.FromStrings("__name__", "m0", "zone", "b"), got.Series[0].Labels)
		}
	}
	require.InDelta(t, 2, testutil.ToFloat64(d.metrics.requests.WithLabelValues("other", "rejected")), 0)
	require.InDelta(t, 2, testutil.ToFloat64(d.metrics.discarded.WithLabelValues("team-a", "missing_metric_name")), 0)
	require.Zero(t, d.inflight.HeldBytes())
}

// The error of a write indicates whether and when to retry.
func TestWriteErrorKinds(t *testing.T) {
	limits := permissiveLimits()
	limits.IngestionRate, limits.IngestionBurstSize = 1, 1
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
	write := func() (WriteResult, error) {
		return d.Write(t.Context(), "team-a", "other", func(r *remotewrite.Request) error {
			for range 10 {
				require.NoError(t, r.AddFloat(ingesterapi.Float{T: time.Now().UnixMilli()}))
				require.NoError(t, r.EndSeries(filler{t, r}.labels("__name__", "up")))
			}
			return nil
		})
	}
	_, err := write()
	require.NoError(t, err)
	v, err := write()
	require.Equal(t, errkind.Limited, errkind.Of(err))
	require.Greater(t, errkind.RetryAfter(err), 5*time.Second)
	require.Equal(t, WriteResult{Sent: Counts{Floats: 10}}, v)

	broken := errors.New("half a line")
	_, err = d.Write(t.Context(), "team-b", "other", func(*remotewrite.Request) error { return broken })
	require.Equal(t, broken, err)
	limits.MaxRequestBytes = 1 << 10
	_, err = d.Write(t.Context(), "team-b", "other", func(r *remotewrite.Request) error { return r.Charge(1 << 20) })
	require.Equal(t, errkind.TooLarge, errkind.Of(err))
}
