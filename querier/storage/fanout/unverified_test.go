package fanout

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

// hideSeries stores a series on ingesters outside the shard in two zones, and returns these ingesters.
func (w *cluster) hideSeries() []*node {
	nodes, at := []*node{w.pick("zone-a", false), w.pick("zone-b", false)}, time.Now().UnixMilli()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, n := range nodes {
		n.data[key{99, at}] = 1
		n.stored[ingesterapi.StoredInterval(at)]++
	}
	return nodes
}

func TestEveryExpressionKeepsTheWarning(t *testing.T) {
	for _, arrays := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			w := newShardedCluster(t, 1, 4)
			defer w.end()
			w.querier = w.newQuerier(querier.Config{EnableArrayEvaluation: arrays}, 0)
			w.inject(refuses, w.hideSeries()...)
			for _, format := range []string{
				"%s", "-%s", "absent(%s)", "absent_over_time(%s[5m])", "scalar(%s)", "timestamp(%s)",
				"sum(rate(%s[5m]))", "max_over_time(%s[5m:1m])", "%s @ end()", "vector(1) unless %s",
				"vector(1) > 2 and %s", "topk(0, %s)", "quantile(scalar(%s), vector(1))", `count_values("v", %s)`,
				"histogram_quantile(0.9, %s)", `label_replace(%s, "a", "b", "", "")`, `label_join(%s, "a", "", "i")`,
				"clamp_min(vector(1), scalar(%s))", "quantile_over_time(scalar(%s), vector(1)[5m:1m])", "sort(%s)",
				"topk(scalar(count(%s) or vector(1)), vector(1))", "%s offset 1d",
			} {
				for _, selector := range []string{"m", `m{i="99"}`} {
					query := fmt.Sprintf(format, selector)
					for _, route := range []string{"query?", "query_range?step=15&" + lastMinutes() + "&"} {
						require.Contains(t, w.getAPI(route+"query="+url.QueryEscape(query)).Body.String(),
							errUnverified.Error(), "%s%s, arrays: %t", route, query, arrays)
					}
				}
			}
		})
	}
}

func TestEveryScopeKeepsTheWarning(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		w.inject(refuses, w.hideSeries()...)
		only := []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "i", "99")}
		for _, scope := range []tenant.Scope{{Tenants: []string{tenantID}}, {Tenants: []string{tenantID}, Only: only}} {
			for _, path := range []string{
				"query?query=m", "series?match[]=m", "series?match[]=m&limit=1", "series?match[]=m&match[]=n&limit=1",
				"labels?", "labels?match[]=m&match[]=n", "label/i/values?limit=1", "label/i/values?match[]=m&match[]=n",
			} {
				out, ctx := httptest.NewRecorder(), tenant.WithScope(t.Context(), scope)
				w.handler().ServeHTTP(out,
					httptest.NewRequestWithContext(ctx, http.MethodGet, "/p/api/v1/"+path+"&"+lastMinutes(), nil))
				require.Contains(t, out.Body.String(), errUnverified.Error(), "%s, %v", path, scope)
			}
		}
	})
}

func TestSplitQueryKeepsTheWarning(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newShardedCluster(t, 1, 4)
		defer w.end()
		w.limits.MaxFetchedSeriesPerQuery = 5 // Only a split query can read all series.
		w.querier = w.newQuerier(querier.Config{EnableArrayEvaluation: true, SplitSeries: 1}, 8<<20)
		down := w.hideSeries()
		w.inject(refuses, down...)
		time.Sleep(time.Minute)

		dashboard := "query_range?query=count(m)&step=15&" + lastMinutes()
		for _, path := range []string{dashboard, dashboard, "query?query=count(m)"} {
			body := w.getAPI(path).Body.String()
			require.Contains(t, body, `"warnings":["`+errUnverified.Error())
			require.Contains(t, body, `"6"`)
		}
		_, _, err := w.querier.QueryRule(t.Context(), tenantID, nil, "count(m)", time.Now())
		require.Equal(t, errkind.Unavailable, errkind.Of(err), err)

		w.inject(healthy, down...)
		body := w.getAPI(dashboard).Body.String()
		require.NotContains(t, body, "warnings")
		require.NotContains(t, body, `"6"`)
		require.Contains(t, body, `"7"`)
	})
}
