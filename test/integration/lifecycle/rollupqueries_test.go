package lifecycle

import (
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/test/querytest"
)

// query is a range query, or an instant query at the time end if step is 0. Times are in milliseconds.
type query struct {
	expr             string
	start, end, step int64
}

func (q query) form() url.Values {
	if q.step == 0 {
		return url.Values{"query": {q.expr}, "time": {formatTime(q.end)}}
	}
	return url.Values{
		"query": {q.expr}, "start": {formatTime(q.start)}, "end": {formatTime(q.end)},
		"step": {fmt.Sprint(q.step, "ms")},
	}
}

// randomExpr returns an expression over windows of the given length. Rollups can provide most of them.
func (e *rollupEnv) randomExpr(window int64) string {
	series := oneOf(e, "level", "level", `level{series!="2"}`, "requests_total", "requests_total", "latency")
	functions := []string{"count_over_time", "last_over_time", "rate", "increase", "irate", "resets"}
	if series != "latency" {
		functions = append(functions, "sum_over_time", "avg_over_time", "min_over_time", "max_over_time", "delta")
	}
	offset := oneOf(e, "", "", "", "", " offset 1h", " offset 1d", " offset -1d", " offset 1ms")
	expr := fmt.Sprintf("%s(%s[%dms]%s)", oneOf(e, functions...), series, window, offset)
	if series == "latency" {
		return expr
	}
	return fmt.Sprintf(oneOf(e, "%s", "%s", "%s", "sum(%s)", "max_over_time(%s[1d:6h])", "%s or "+series), expr)
}

// randomQuery returns a query that reads the time at.
func (e *rollupEnv) randomQuery(at int64) query {
	end := at - at%hour + hour*(1+e.w.rnd.Int64N(72))
	end += oneOf(e, 0, 0, 0, 0, day-end%day, week-end%week, 30*minute, e.w.rnd.Int64N(hour))
	extra := oneOf(e, 0, 0, 0, 0, 1, 5*minute, 5*minute+1)
	if e.w.rnd.IntN(2) == 0 {
		return query{expr: e.randomExpr(oneOf(e, 4*day, week, 30*day) + extra), end: end}
	}
	step := oneOf(e, hour, 90*minute, 6*hour, day)
	return query{e.randomExpr(oneOf(e, step, step, day, 3*day) + extra), end - oneOf(e, 3*day, 9*day), end, step}
}

// choosePanels chooses range queries over all samples. Together, the first three count every sample.
func (e *rollupEnv) choosePanels() {
	for _, q := range []query{
		{expr: "count_over_time(level[6h])", step: 6 * hour},
		{expr: "count_over_time(latency[12h])", step: 12 * hour},
		{expr: "count_over_time(requests_total[1d])", step: day},
		{expr: e.randomExpr(3 * hour), step: 3 * hour},
		{expr: e.randomExpr(day), step: 12 * hour},
	} {
		q.start = e.oldest
		e.panels = append(e.panels, q)
	}
}

// check compares the panels, and random queries around the latest change, with Prometheus' engine.
func (e *rollupEnv) check() {
	t := e.w.t
	m, err := e.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	// Within the out-of-order window, the ingester also returns the samples that it has already uploaded.
	mayOverlap := e.longChunks ||
		slices.ContainsFunc(m.Rollups, func(r manifest.Rollup) bool { return r.MaxTime > e.oldestPushed })

	queries := []query{e.randomQuery(e.changed), e.randomQuery(e.changed), e.randomQuery(e.randomTime())}
	for _, q := range e.panels {
		q.end = e.w.nowMs() + q.step
		queries = append(queries, q)
	}
	samples := e.ledger.surviving(e.w.nowMs())
	for _, q := range queries {
		want, before := e.normalize(e.evaluate(q, samples)), e.daysRead()
		for _, control := range []string{"no-store", ""} {
			body, ok := strings.CutPrefix(get(e.api, q.form(), control), "200 ")
			require.True(t, ok, "%v: %s", q.form(), body)
			require.Equal(t, want, e.normalize([]byte(body)), "%v with Cache-Control %q", q.form(), control)
		}

		// If a deletion or a retention border cuts a rollup chunk, the querier repeats the query without
		// rollups. The result is then correct, although the choice of days was wrong.
		after := e.daysRead()
		require.Zero(t, after[tiered.RawUnreadable], "%v", q.form())
		if !mayOverlap && !mayNeedSamples.MatchString(q.expr) {
			require.InDelta(t, before[tiered.RawValues], after[tiered.RawValues], 0, "repeated: %v", q.form())
		}
	}
}

// mayNeedSamples matches the expressions that rollups cannot provide for some values of ledgerSeries.
var mayNeedSamples = regexp.MustCompile(`(sum|avg)_over_time\(level\[|\b(rate|increase)\(level`)

// daysRead returns the number of days that queries have read, by the reason for a raw read. The reason is
// empty for rollups.
func (e *rollupEnv) daysRead() map[string]float64 {
	return e.counters("duramen_querier_day_reads_total")
}

// evaluate returns the body of the response of a Prometheus server that has the given samples.
func (e *rollupEnv) evaluate(q query, samples storage.Queryable) []byte {
	var (
		t, end   = e.w.t, time.UnixMilli(q.end)
		prepared promql.Query
		err      error
	)
	if q.step == 0 {
		prepared, err = e.engine.NewInstantQuery(t.Context(), samples, nil, q.expr, end)
	} else {
		prepared, err = e.engine.NewRangeQuery(t.Context(), samples, nil, q.expr, time.UnixMilli(q.start), end,
			time.Duration(q.step)*time.Millisecond)
	}
	require.NoError(t, err, q.expr)
	defer prepared.Close()

	result := prepared.Exec(t.Context())
	require.NoError(t, result.Err, q.expr)
	response := &v1.Response{Data: &v1.QueryData{ResultType: result.Value.Type(), Result: result.Value}}
	response.Warnings, response.Infos = result.Warnings.AsStrings(q.expr, 0, 0)
	body, err := v1.JSONCodec{}.Encode(response)
	require.NoError(t, err)
	return body
}

// normalize returns the series and the annotations of a response in a fixed order, with one point per line.
func (e *rollupEnv) normalize(body []byte) string {
	var response struct {
		Data            struct{ Result []json.RawMessage }
		Warnings, Infos []string
	}
	require.NoError(e.w.t, json.Unmarshal(body, &response))
	lines := slices.Concat(response.Warnings, response.Infos)
	for _, series := range response.Data.Result {
		lines = append(lines, strings.ReplaceAll(string(series), "],[", "],\n["))
	}
	slices.Sort(lines)
	return querytest.WithoutSampleCount(strings.Join(lines, "\n"))
}
