package e2e

import (
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/loadtest/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

// TestLedgerDetectsWrongResults tests the ledger itself. It must detect every kind of wrong query
// result.
func TestLedgerDetectsWrongResults(t *testing.T) {
	l := newLedger(t, seriesgen.Config{
		Seed: 1, Series: seriesgen.SeriesPerPod, Start: 1_790_000_000_000, Interval: time.Minute, Histograms: true,
	}, 4, 1)
	const series = 3 // The index of a counter series.
	l.set(0, 0, acknowledged)
	l.set(1, 0, unknown)
	l.set(2, 0, acknowledged)
	point := func(scrape int) client.Point {
		e := l.gen.Expected(series, scrape)
		return client.Point{T: e.T, V: e.V}
	}
	wrong := point(2)
	wrong.V++
	shifted := point(2)
	shifted.T++
	for name, tc := range map[string]struct {
		points []client.Point
		valid  bool
	}{
		"all sent samples":              {[]client.Point{point(0), point(1), point(2)}, true},
		"unacknowledged sample missing": {[]client.Point{point(0), point(2)}, true},
		"acknowledged sample missing":   {[]client.Point{point(0), point(1)}, false},
		"sample that was never sent":    {[]client.Point{point(0), point(2), point(3)}, false},
		"duplicate sample":              {[]client.Point{point(0), point(2), point(2)}, false},
		"wrong value":                   {[]client.Point{point(0), wrong}, false},
		"wrong timestamp":               {[]client.Point{point(0), point(2), shifted}, false},
		"histogram instead of float": {
			[]client.Point{point(0), {T: point(2).T, H: &model.SampleHistogram{}}}, false,
		},
	} {
		err := l.checkSeries(series, 0, 3, l.podOutcomes(0), client.Series{Values: tc.points})
		require.Equal(t, tc.valid, err == nil, "%s: %v", name, err)
	}
}
