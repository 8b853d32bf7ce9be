package distributor

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// The distributor keeps a per-minute count and the latest example for each reason.
func TestRejectionsAreRecordedByReason(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	at := time.Unix(1_800_000_000, 0)
	d.now = func() time.Time { return at }
	nameless := func(value string) prompb.TimeSeries {
		return prompb.TimeSeries{Labels: lset("a", value), Samples: []prompb.Sample{{Timestamp: at.UnixMilli()}}}
	}
	post(t, d, scrape(10, 0))
	require.Empty(t, d.Rejections())
	post(t, d, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{nameless("x"), nameless("y")}})
	post(t, d, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{nameless("z")}})
	last := at.UnixMilli()
	at = at.Add(time.Minute)
	all := d.Rejections()
	require.Len(t, all, 1)
	require.Len(t, all[0].Reasons, 1)
	got := all[0].Reasons[0]
	require.Contains(t, got.Example, `{a="z"}`)
	got.Example = ""
	require.Equal(t, RejectionSummary{Reason: ingesterapi.ReasonMissingName, PerMinute: 3, Last: last}, got)
}
