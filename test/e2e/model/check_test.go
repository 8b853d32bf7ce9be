package model

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/util/almost"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/ledger"
)

// errWrong marks a response that claims to be complete, but differs from the ledger.
var errWrong = errors.New("wrong result")

// check compares the server with the ledger. A warning counts as a failure.
func (w *world) check() {
	require.NoError(w, w.compareSamples())
	// The result cache serves this query, which is the same after each step.
	require.NoError(w, w.compareQuery("sum(sum_over_time(a[6h]))", w.past, w.past+7*day, 6*hour))
	for range 4 {
		start, step := w.past+w.rnd.Int64N(24)*hour, pick(w, hour, 6*hour, day, 47*minute)
		if w.rnd.IntN(4) == 0 {
			start, step = w.recent, 5*minute
		}
		require.NoError(w, w.compareQuery(w.randomQuery(), start, start+(1+w.rnd.Int64N(60))*step, step))
	}
	w.checkDeltas()
	if visible := w.visible(); len(visible) > 0 && !*noLabels {
		w.checkLabels(pick(w, visible...))
	}
}

func (w *world) randomQuery() string {
	series, window := selector{pick(w, "a", "b", "h"), pick(w, "", "", "1")}, pick(w, "20m", "1h", "6h", "1d", "3d")
	function := pick(w, "sum_over_time", "last_over_time", "increase", "rate")
	if series.metric == "h" {
		return fmt.Sprintf("histogram_sum(%s(%s[%s]))", strings.Replace(function, "sum", "last", 1), series, window)
	}
	function = pick(w, function, function, "count_over_time", "max_over_time", "avg_over_time", "resets")
	return fmt.Sprintf("%s(%s(%s[%s]))", pick(w, "", "sum", "max by (i)", "count"), function, series, window)
}

// compareSamples compares all raw samples.
func (w *world) compareSamples() error {
	got, err := w.client.Samples(w.t.Context(), selector{}.String(), client.Now(), 30*day)
	if err != nil {
		return err
	}
	return compare(toMatrix(w.visible()), got)
}

func (w *world) compareQuery(expr string, start, end, step int64) error {
	return w.compareQueries(expr, expr, start, end, step)
}

// compareQueries compares the server's result for expr with the result of reference over the ledger.
func (w *world) compareQueries(expr, reference string, start, end, step int64) error {
	q, err := w.engine.NewRangeQuery(w.t.Context(), ledger.Queryable(toSeries(w.visible())), nil, reference,
		time.UnixMilli(start), time.UnixMilli(end), time.Duration(step)*time.Millisecond)
	require.NoError(w, err)
	defer q.Close()
	want, err := q.Exec(w.t.Context()).Matrix()
	require.NoError(w, err)

	var got struct{ Result []client.Series }
	parameters := fmt.Sprintf("%s&step=%dms", timeRange(start, end), step)
	err = w.client.GetAPI(w.t.Context(), "/api/v1/query_range?query="+url.QueryEscape(expr)+"&"+parameters, &got)
	if err == nil {
		err = compare(want, got.Result)
	}
	if err != nil {
		return fmt.Errorf("%s with %s: %w", expr, parameters, err)
	}
	return nil
}

// checkLabels checks that the label lists for the time of a sample include its series.
func (w *world) checkLabels(s sample) {
	for path, want := range map[string]string{"labels": "i", "label/i/values": s.series.i} {
		var list []string
		path = "/api/v1/" + path + "?" + timeRange(s.t-1, s.t+1) + pick(w, "", "&match[]="+s.series.metric)
		require.NoError(w, w.client.GetAPI(w.t.Context(), path, &list))
		require.Contains(w, list, want, path)
	}
}

// compare returns errWrong if the results differ. The sum of a histogram stands for the whole histogram.
func compare(want promql.Matrix, got []client.Series) error {
	type point struct {
		series string
		t      int64
	}
	missing := map[point]float64{}
	for _, s := range want {
		name := fmt.Sprint(s.Metric.Map())
		for _, p := range s.Floats {
			missing[point{name, p.T}] = p.F
		}
		for _, p := range s.Histograms {
			missing[point{name, p.T}] = p.H.Sum
		}
	}

	for _, s := range got {
		name := fmt.Sprint(s.Metric)
		for _, p := range slices.Concat(s.Values, s.Histograms) {
			if p.H != nil {
				p.V = float64(p.H.Sum)
			}
			if v, ok := missing[point{name, p.T}]; !ok {
				return fmt.Errorf("%w: %s has an extra point at %d", errWrong, name, p.T)
			} else if !almost.Equal(v, p.V, 1e-12) { // The order of additions can differ.
				return fmt.Errorf("%w: %s at %d is %v, want %v", errWrong, name, p.T, p.V, v)
			}
			delete(missing, point{name, p.T})
		}
	}
	for p := range missing {
		return fmt.Errorf("%w: %d points are missing, such as %s at %d", errWrong, len(missing), p.series, p.t)
	}
	return nil
}

func timeRange(start, end int64) string {
	return fmt.Sprintf("start=%.3f&end=%.3f", float64(start)/1000, float64(end)/1000)
}
