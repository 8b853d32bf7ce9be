package ledger

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

// respondWith returns a client for a server that always sends the same response.
func respondWith(t *testing.T, status int, body string) *client.Client {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	t.Cleanup(server.Close)
	return client.Duramen(server.URL, "")
}

func TestCheckDetectsWrongResults(t *testing.T) {
	l := New(t, loadplan.Config{
		Series: seriesgen.SeriesPerPod, PerRequest: seriesgen.SeriesPerPod,
		Start: 1_790_000_000_000, Interval: time.Minute, Scrapes: 5,
	})
	// Scrape 0 is outside the query, scrape 2 has an unknown outcome, and scrape 3 is never sent.
	// A failed repetition must not undo the acknowledgment of scrape 4.
	for _, write := range [][2]int{{0, 204}, {1, 204}, {2, 503}, {4, 204}, {4, 503}} {
		_, err := l.Push(t.Context(), respondWith(t, write[1], ""), write[0], 0)
		require.NoError(t, err)
	}
	_, err := l.Push(t.Context(), respondWith(t, http.StatusForbidden, ""), 2, 0)
	require.ErrorContains(t, err, "403")

	result := func(scrapes ...int) model.Matrix {
		s := &model.SampleStream{Metric: model.Metric{}}
		for name, value := range l.Generator(0).Labels(0).Map() {
			s.Metric[model.LabelName(name)] = model.LabelValue(value)
		}
		for _, scrape := range scrapes {
			e := l.Generator(0).Expected(0, scrape)
			s.Values = append(s.Values, model.SamplePair{Timestamp: model.Time(e.T), Value: model.SampleValue(e.V)})
		}
		return model.Matrix{s}
	}
	check := func(m model.Matrix) error {
		data, err := json.Marshal(m)
		require.NoError(t, err)
		c := respondWith(t, http.StatusOK, fmt.Sprintf(`{"status": "success", "data": {"result": %s}}`, data))
		return l.Check(t.Context(), c, Query{Series: 1, At: l.Time(0, 4), Range: l.Time(0, 4) - l.Time(0, 0)})
	}
	require.NoError(t, check(result(1, 4)))
	require.NoError(t, check(result(1, 2, 4)))

	var mismatch *MismatchError
	for _, incomplete := range []model.Matrix{nil, result(1, 2), result(2, 4)} {
		require.ErrorAs(t, check(incomplete), &mismatch)
		require.True(t, mismatch.OnlyMissing())
	}

	foreign, changed, shifted, histogram := result(1, 4), result(1, 4), result(1, 2, 4), result(1)
	foreign[0].Metric[loadplan.RunLabel] = "other"
	changed[0].Values[1].Value++
	shifted[0].Values[1].Timestamp++
	histogram[0].Histograms = []model.SampleHistogramPair{
		{Timestamp: model.Time(l.Time(0, 4)), Histogram: &model.SampleHistogram{}},
	}
	for name, wrong := range map[string]model.Matrix{
		"never sent":                 result(1, 3, 4),
		"outside the range":          result(0, 1, 4),
		"duplicate sample":           result(1, 4, 4),
		"duplicate series":           append(result(1, 4), result(2)...),
		"other cluster":              foreign,
		"wrong value":                changed,
		"wrong timestamp":            shifted,
		"histogram instead of float": histogram,
	} {
		require.ErrorAs(t, check(wrong), &mismatch, name)
		require.False(t, mismatch.OnlyMissing(), name)
	}
}
