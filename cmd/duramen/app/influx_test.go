package app

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

func (n *node) writeInflux(status int, query, body string) {
	n.t.Helper()
	res := n.do("POST", "/influx/api/v2/write?"+query, strings.NewReader(body), tenant.HeaderName, tenant.Anonymous)
	require.Equal(n.t, status, res.status, res.body)
}

func TestInfluxCollisionWarnsWithoutRejecting(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		for _, c := range [][4]string{
			{"", "% value=1", "", "€ value=1"},
			{"", "a_b c=1", "", "a b_c=1"},
			{"", "m,a.b=1 f=1", "", "m,a-b=1 f=1"},
			{"db=a", "db f=1", "db=b", "db f=1"},
			{"db=a", "rp f=1", "db=a&rp=b", "rp f=1"},
			{"org=a", "org f=1", "org=b", "org f=1"},
		} {
			n.writeInflux(http.StatusBadRequest, c[2], c[3]+" 1") // A failed request leaves no history.
			n.writeInflux(http.StatusNoContent, c[0], c[1])
			require.NoError(t, n.distributor.CheckEvents("merged streams"), c)
			n.pass(time.Second)
			n.writeInflux(http.StatusNoContent, c[2], c[3])
			require.Error(t, n.distributor.CheckEvents("merged streams"), c)

			n.pass(10 * time.Minute)
			n.writeInflux(http.StatusNoContent, c[2], c[3])
			require.NoError(t, n.distributor.CheckEvents("merged streams"), "the source was renamed: %v", c)
		}
		require.Contains(t, n.log.String(), "a_b_c")
	}, "-limits.influx-db-label=")
}

func TestInfluxDatabasesAreDistinctSeries(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		selectors := map[string]string{
			"": `db=""`, "db=a": `db="a"`, "db=a&rp=b": `db="a/b"`, "bucket=b": `db="b",db_org=""`,
			"bucket=b&org=x": `db="b",db_org="x"`, "bucket=b&orgID=y": `db="b",db_org="y"`,
		}
		for query := range selectors {
			n.writeInflux(http.StatusNoContent, query, fmt.Sprint("m,db_org=tag value=", len(query)))
		}
		n.pass(time.Second)
		for query, selector := range selectors {
			require.Equal(t, fmt.Sprint(len(query)), n.value(`m{exported_db_org="tag",`+selector+"}"), query)
		}
		require.NoError(t, n.distributor.CheckEvents("merged streams"))
	})
}

func TestInfluxReportsEventsOfOneMillisecondAcrossRequests(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		event := func(nanos int64) string { return fmt.Sprintln("m value=1", time.Now().UnixNano()+nanos) }
		n.writeInflux(http.StatusNoContent, "", event(1)+event(5e6))
		n.writeInflux(http.StatusBadRequest, "", event(2)+event(5e6+1))
		n.writeInflux(http.StatusNoContent, "", event(1)+event(5e6)) // A retry is not a loss.
		require.EqualValues(t, 2, n.metricSum("duramen_distributor_discarded_samples_total"))
	})
}

func TestInfluxLimitsKeepStreamsApart(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.writeInflux(http.StatusNoContent, "", "% value=1\n€ value=2\n机房,位置=a,设备=b 温度=3,湿度=4\nm,db=a f=5")
		n.writeInflux(http.StatusNoContent, "db=a&rp=autogen", "m f=6\nm,db=b f=7")
		n.writeInflux(http.StatusNoContent, "bucket=b", "m f=8")
		n.writeInflux(http.StatusBadRequest, "p=x&db=a;b", "m f=9")
		n.writeInflux(http.StatusBadRequest, "db=c&bucket=d", "m f=10")
		n.writeInflux(http.StatusNoContent, "db=e&bucket=e/weekly", "m f=11")
		n.pass(time.Second)
		for i, selector := range []string{
			`{"%"}`, `{"€"}`, `{"机房_温度","位置"="a"}`, `{"机房_湿度"}`, `m_f{db="",exported_db="a"}`,
			`m_f{db="a",exported_db=""}`, `m_f{db="a",exported_db="b"}`, `m_f{db="b"}`,
		} {
			require.Equal(t, fmt.Sprint(i+1), n.value(selector), selector)
		}
		require.NoError(t, n.distributor.CheckEvents("merged streams"))
	}, "-limits.influx-utf8-names")
}

func TestInfluxProbes(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-limits.influx-databases=x, y",
		"-limits.overrides-file="+writeFile(t, "overrides: {a: {influx_databases: z}}")))
	for path, status := range map[string]int{
		"/health": 200, "/ping": 204, "/query?q=CREATE+DATABASE+%22a+b%22": 200,
		"/query?q=CREATE+DATABASE+a+WITH+DURATION+1d": 400, "/query?q=SHOW+DATABASES%3BDROP+DATABASE+a": 400,
	} {
		require.Equal(t, status, n.do("GET", "/influx"+path, nil).status, path)
	}
	for _, method := range []string{"GET", "POST"} {
		const show = "/query?q=SHOW+DATABASES&db=y"
		require.Contains(t, n.do(method, show, nil).body, `[["x"],["y"]]`)
		require.Contains(t, n.do(method, show, nil, tenant.HeaderName, "a").body, `[["z"],["y"]]`)
	}
}
