package main

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/util/teststorage"
	"github.com/stretchr/testify/require"
)

// TestDashboardQueriesReturnData guards against a query that is cheap only because it selects nothing.
func TestDashboardQueriesReturnData(t *testing.T) {
	const scrapes = 4
	end := time.UnixMilli(0).Add(scrapes * scrapeInterval)
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e7, Timeout: time.Hour})
	for _, format := range []histogramFormat{classicHistograms, nativeHistograms} {
		db := teststorage.New(t)
		app := db.Appender(t.Context())
		var builder labels.ScratchBuilder
		for _, s := range newScrapers(0, format == nativeHistograms) {
			for _, series := range s.scrape(0, scrapes) {
				name := series.ToLabels(&builder, nil)
				for _, p := range series.Samples {
					_, err := app.Append(0, name, p.Timestamp, p.Value)
					require.NoError(t, err)
				}
				for _, h := range series.Histograms {
					_, err := app.AppendHistogram(0, name, h.Timestamp, h.ToIntHistogram(), nil)
					require.NoError(t, err)
				}
			}
		}
		require.NoError(t, app.Commit())

		for _, c := range dashboardClasses(format) {
			for _, q := range c.queries {
				query, err := engine.NewInstantQuery(t.Context(), db, nil, q.selector, end)
				require.NoError(t, err, q.selector)
				vector, err := query.Exec(t.Context()).Vector()
				require.NoError(t, err, q.selector)
				require.True(t, q.mayBeEmpty || len(vector) > 0, q.selector)
				query.Close()
			}
		}
	}
}

func TestSimulationIsRepeatableWithJitterAndChurn(t *testing.T) {
	first, second := newScrapers(0, false), newScrapers(0, false)
	require.Equal(t, first[0].scrape(0, 10), second[0].scrape(0, 10))

	last := first[len(first)-1].scrape(0, simulatedScrapes)[0].Samples
	intervals := map[int64]bool{}
	for i := 1; i < len(last); i++ {
		intervals[last[i].Timestamp-last[i-1].Timestamp] = true
	}
	require.Greater(t, len(intervals), 1)

	replaced := 0
	for _, s := range second {
		if s.end < simulatedScrapes {
			replaced++
			require.True(t, value.IsStaleNaN(s.scrape(s.end, s.end+1)[0].Samples[0].Value))
		}
	}
	require.NotZero(t, replaced)
}
