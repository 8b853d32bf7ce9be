package app

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/poll"
)

// slowPattern passes the limits on regular expressions, and takes about 20 ms for a hidden value of
// startWithHiddenValues.
const slowPattern = `(?:.*.?){100}[#%]`

// startWithHiddenValues starts a server whose tenant "a" has 1,000 long values of the label v, in a block and in
// the head. The token "shop" sees only one other series. It returns the times of the samples.
func startWithHiddenValues(t *testing.T) (*node, []time.Time) {
	t.Helper()
	credential := fmt.Sprintf(`- {name: shop, tenants: [a], may: [read], only: '{team="shop"}', `+
		"secrets: [{token_sha256: %s}]}\n", auth.HashToken("shop"))
	n := startNode(t, testConfig(t.TempDir(), append(scopeFlags(t, credential), "-querier.timeout=10s")...))
	n.token = "root"

	write := func(at time.Time) {
		series := func(team, value string) prompb.TimeSeries {
			return prompb.TimeSeries{
				Labels:    prompb.FromLabels(labels.FromStrings("__name__", "m", "team", team, "v", value), nil),
				Samples:   []prompb.Sample{{Timestamp: at.UnixMilli()}},
				Exemplars: []prompb.Exemplar{{Timestamp: at.UnixMilli()}},
			}
		}
		all := []prompb.TimeSeries{series("shop", "visible#")}
		for i := range 1000 {
			all = append(all, series("hr", fmt.Sprint(strings.Repeat("a", 4000), i)))
		}
		n.write("a", &prompb.WriteRequest{Timeseries: all})
	}
	now := time.Now().Truncate(time.Second)
	old := now.Add(-13 * time.Hour)
	write(old)
	require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	write(now)

	poll.Until(t, func() bool {
		path := "/api/v1/query?stats=storage&query=count(m)&time=" + unixText(old)
		body := scopeReader{n, "root", "a"}.do("GET", path, nil).body
		return strings.Contains(body, `"value"`) && !strings.Contains(body, `"blocks":0`)
	}, time.Minute, 10*time.Millisecond, "the old samples must be read from blocks")
	return n, []time.Time{old, now}
}

func TestMatchersOfRestrictedTokenDoNotRunAgainstHiddenSeries(t *testing.T) {
	n, times := startWithHiddenValues(t)
	shop := scopeReader{n, "shop", "a"}
	for _, at := range times {
		for _, path := range []string{
			"/api/v1/query", "/api/v1/series", "/api/v1/labels", "/api/v1/label/v/values", "/api/v1/query_exemplars",
			"/federate",
		} {
			// The method get fails after a timeout, which the slow pattern causes if it sees the hidden values.
			get := func(selector string) string {
				return shop.get(path, url.Values{
					"query": {selector}, "match[]": {selector},
					"time": {unixText(at)}, "start": {unixText(at)}, "end": {unixText(at)},
				})
			}
			require.Equal(t, get(`{v=~"b.*", ""=""}`), get(`{v=~"a.*", ""=""}`), path)
			require.Equal(t, get(`m`), get(`m{v=~"`+slowPattern+`"}`), path)
		}
	}
}
