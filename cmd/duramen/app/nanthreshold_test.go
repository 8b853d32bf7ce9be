package app

import (
	"fmt"
	"math"
	"net/http"
	"net/url"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Distributors reject a zero threshold of NaN, but imported blocks and the data of earlier releases can have it.
func TestQueryOverStoredNaNThresholdFails(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	n.client.Timeout = time.Minute // An endless loop ignores querier.timeout.
	now := time.Now()
	h := &histogram.Histogram{ZeroThreshold: math.NaN()}
	for _, id := range []string{"a", "b"} {
		var b ingesterapi.Batch
		b.Add(0, labels.FromStrings("__name__", "integer"), nil, []ingesterapi.Histogram{
			{T: now.UnixMilli() - 2000, H: h.Copy()}, {T: now.UnixMilli() - 1000, H: h.Copy()},
		}, nil)
		b.Add(0, labels.FromStrings("__name__", "float"), nil, []ingesterapi.Histogram{
			{T: now.UnixMilli() - 2000, FH: h.ToFloat(nil)}, {T: now.UnixMilli() - 1000, FH: h.ToFloat(nil)},
		}, nil)
		require.NoError(t, n.ingester.Push(t.Context(), id, &b, &ingesterapi.PushResult{}))
	}

	for _, tenants := range []string{"a", "a|b"} {
		for _, name := range []string{"integer", "float"} {
			for _, format := range []string{
				"sum_over_time(%s[1m])", "rate(%s[1m])", "%[1]s + %[1]s", "sum_over_time(%s[1m:1s])",
				"sum_over_time(%s[1m] @ end())", "sum(%[1]s or label_replace(%[1]s, 'a', 'b', '', ''))",
			} {
				form := url.Values{"query": {fmt.Sprintf(format, name)}, "time": {fmt.Sprint(now.Unix() + 1)}}
				res := n.do(http.MethodGet, "/prometheus/api/v1/query?"+form.Encode(), nil, "X-Scope-OrgID", tenants)
				require.Equal(t, http.StatusUnprocessableEntity, res.status, "%s: %s", form, res.body)
				require.Contains(t, res.body, "zero threshold of NaN")
				require.Contains(t, res.body, name)
			}
		}
	}

	res := n.do(http.MethodGet, "/prometheus/federate?match[]=float", nil, "X-Scope-OrgID", "a")
	require.Equal(t, http.StatusOK, res.status, "only PromQL must fail: %s", res.body)
}
