package querier

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func (p *serverPair) setRules(t *testing.T, list tenant.RetentionList, period time.Duration) {
	rules, err := list.Parse(period)
	require.NoError(t, err)
	p.limits.rules, p.limits.retention = rules, rules.Longest()
}

func (p *serverPair) body(t *testing.T, path string, form ...string) string {
	w := querytest.Do(t, p.duramen, http.MethodGet, path, querytest.Form(form...))
	require.Equal(t, http.StatusOK, w.Code, w.Body)
	return w.Body.String()
}

// The subtests share one fixture, because it is slow to build.
func TestRetentionBySelector(t *testing.T) {
	p := newServerPair(t).markAsShipped()
	t.Run("lists", func(t *testing.T) { testListsOmitExpiredSeries(t, p) })
	t.Run("series limit", func(t *testing.T) {
		p.setRules(t, `[{match: fhist, keep: 1h}]`, 0)
		p.limits.series = 4
		defer func() { p.limits.series = 0 }()
		form := querytest.Form(`match[]={__name__=~"fhist|hist|up|special"}`, "end="+querytest.Ago(15*time.Hour))
		require.NotEqual(t, http.StatusOK, querytest.Do(t, p.duramen, "GET", "series", form).Code)
		form.Set("limit", "1")
		require.Equal(t, `["hist"]`, metricNames(t, querytest.Do(t, p.duramen, "GET", "series", form)))
	})
	t.Run("exemplars", func(t *testing.T) {
		p.setRules(t, `[{match: requests_total, keep: 4m30s}]`, 0)
		got := p.body(t, "query_exemplars",
			"query=requests_total", "start="+querytest.Ago(time.Hour), "end="+querytest.Ago(0))
		require.Equal(t, 5, strings.Count(got, "é<1"))
	})
	t.Run("samples", func(t *testing.T) { testExpiredSamplesMatchPrometheus(t, p) })
}

func testListsOmitExpiredSeries(t *testing.T, p *serverPair) {
	p.setRules(t, `[{match: 'up{instance="1"}', keep: 0s}, {match: fhist, keep: 20h}]`, time.Hour)
	for _, end := range []string{"end=" + querytest.Ago(15*time.Hour), "end=" + querytest.Ago(5*time.Hour)} {
		require.Contains(t, p.body(t, "label/__name__/values", end), `["fhist","up"]`)
		require.Contains(t, p.body(t, "label/__name__/values", end, "limit=1"), `["fhist"]`)
		require.Contains(t, p.body(t, "label/instance/values", end, "match[]=up"), `["1"]`)
		require.NotContains(t, p.body(t, "labels", end), "kind")
		for _, limit := range []string{"limit=0", "limit=2"} {
			form := querytest.Form(`match[]={__name__=~".+"}`, end, limit)
			require.Equal(t, `["fhist","up"]`, metricNames(t, querytest.Do(t, p.duramen, "GET", "series", form)))
		}
	}

	for _, path := range []string{"series", "label/__name__/values"} {
		const match = `match[]={__name__=~"only_.*"}`
		require.Contains(t, p.body(t, path, match), "only_new")
		require.NotContains(t, p.body(t, path, match), "only_old")
		p.clockErr = errors.New("the clock is ahead")
		require.Contains(t, p.body(t, path, match), "only_old")
		p.clockErr = nil
	}
}

// testExpiredSamplesMatchPrometheus compares with a Prometheus from which the expired samples are deleted.
// The borders lie on a sample or 1 ms after it, in both tiers.
func testExpiredSamplesMatchPrometheus(t *testing.T, p *serverPair) {
	list := "- {match: 'up{instance=\"1\"}', keep: 0s}\n- {match: up, keep: 20h}\n"
	p.deleteInReference(t, math.MinInt64/2, ago(20*time.Hour)-1, `up{instance!="1"}`)
	for name, keep := range map[string]time.Duration{
		"requests_total": 15*time.Hour - time.Millisecond, "hist": 3 * time.Hour, "only_old": time.Hour,
		"special": time.Hour - time.Millisecond,
	} {
		list += fmt.Sprintf("- {match: %s, keep: %s}\n", name, keep)
		p.deleteInReference(t, math.MinInt64/2, ago(keep)-1, name)
	}
	p.setRules(t, tenant.RetentionList(list), 100*time.Hour)
	p.delete(t, ago(22*time.Hour), ago(18*time.Hour), `up{instance="2"}`)
	p.requireSameQueryResults(t)

	for name, queries := range readQueries() {
		if strings.HasSuffix(name, " hinted") || strings.HasSuffix(name, " series") {
			continue
		}
		body := readRequest(t, []prompb.ReadRequest_ResponseType{samples}, queries...)
		want := decodeSamples(t, read(t, referenceReadHandler(p), body))
		got := decodeSamples(t, read(t, p.duramen, body))
		empty := func(s readSeries) bool { return len(s.samples) == 0 }
		requireSame(t, slices.DeleteFunc(want, empty), slices.DeleteFunc(got, empty), name)

		body = readRequest(t, []prompb.ReadRequest_ResponseType{streamed}, queries...)
		want, _, err := decodeFrames(t, read(t, referenceReadHandler(p), body).Body)
		require.NoError(t, err)
		got, _, err = decodeFrames(t, read(t, p.duramen, body).Body)
		require.NoError(t, err)
		requireSame(t, want, got, name+", chunks")
	}
}
