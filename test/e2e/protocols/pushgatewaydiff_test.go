package protocols

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/testseed"
)

// gatewayPair sends the same requests to a real Pushgateway and to Duramen.
type gatewayPair struct{ original, duramen, tenantID string }

// pushOutcome is the result of a request, and the sorted series of all groups after it.
type pushOutcome struct {
	accepted bool
	series   []string
}

func startGatewayPair(t *testing.T) *gatewayPair {
	port, err := process.FreePort()
	require.NoError(t, err)
	address := fmt.Sprint("127.0.0.1:", port)
	original := processtest.Start(t, process.Spec{
		Name: "pushgateway", Binary: processtest.Installed(t, "pushgateway"), Dir: t.TempDir(),
		URL: "http://" + address, Ready: "/-/ready",
		Args: []string{"--web.listen-address=" + address, "--persistence.file=", "--web.enable-admin-api"},
	})
	return &gatewayPair{original.URL, processtest.Duramen(t, duramenBinary, t.TempDir()).URL, "a"}
}

// reset removes all groups.
func (g *gatewayPair) reset(t *testing.T) {
	require.Equal(t, http.StatusAccepted, send(t, "PUT", g.original+"/api/v1/admin/wipe", nil).status)
	g.tenantID += "a"
}

func (g *gatewayPair) push(t *testing.T, method, path, body string) (original, duramen pushOutcome) {
	original.accepted = send(t, method, g.original+"/metrics/"+path, []byte(body)).status < 300
	// The Pushgateway only queues a deletion. A push returns after all earlier requests are applied.
	require.Equal(t, http.StatusOK, send(t, "PUT", g.original+"/metrics/job/barrier", nil).status)
	scrape := send(t, "GET", g.original+"/metrics", nil).body
	for p := textparse.NewPromParser([]byte(scrape), labels.NewSymbolTable(), false); ; {
		entry, err := p.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		if entry == textparse.EntrySeries {
			var lset labels.Labels
			p.Labels(&lset)
			_, _, v := p.Series()
			if lset.Get(labels.MetricName) != "push_failure_time_seconds" { // Duramen must not have this metric.
				original.add(lset, v)
			}
		}
	}

	res := send(t, method, g.duramen+"/metrics/"+path, []byte(body), "X-Scope-OrgID", g.tenantID)
	require.Contains(t, []int{http.StatusAccepted, http.StatusBadRequest}, res.status, res.body)
	duramen.accepted = res.status == http.StatusAccepted
	var result []struct {
		Metric map[string]string
		Value  client.Point
	}
	require.NoError(t, clientOf(g.duramen, g.tenantID).Query(t.Context(), `{job!=""}`, client.Now()+1000, &result))
	for _, s := range result {
		require.Contains(t, s.Metric, "push_group")
		delete(s.Metric, "push_group")
		duramen.add(labels.FromMap(s.Metric), s.Value.V)
	}
	return original, duramen
}

func (o *pushOutcome) add(lset labels.Labels, v float64) {
	name, job := lset.Get(labels.MetricName), lset.Get("job")
	text := fmt.Sprint(name, labels.NewBuilder(lset).Del(labels.MetricName).Labels())
	switch {
	case job == "" || job == "barrier":
	case name != "push_time_seconds":
		o.series = append(o.series, fmt.Sprint(text, " ", v))
	case v != 0: // The Pushgateway reports 0 for a group without a successful push.
		o.series = append(o.series, text)
	}
	slices.Sort(o.series)
}

func (g *gatewayPair) requireSame(t *testing.T, method, path, body string) {
	t.Helper()
	original, duramen := g.push(t, method, path, body)
	require.Equal(t, original, duramen, "%s %s %q", method, path, body)
}

const histogramType = "# TYPE h histogram\n"

// samePushBodies have the same effect on both servers. Each metric name has only one type.
var samePushBodies = []string{
	"", "x 1\n", "x inf\ny NaN\n", " x {a = \"1\" , }2\n\n", `x{job="j",i="2",v="\\\n\"ä"} 3` + "\n",
	"# TYPE g GAUGE\ng 1\n", "#TYPE  g\t Gauge\ng{a=\"1\"} 2\n", "# TYPE x\n# HELP \n# TYPE \n# HELP x\n#\nx 4\n",
	"# TYPE y untyped\n", "push_time_seconds 1\n",
	histogramType + "h_bucket{le=\"1\"} 1\nh_count 2\n", histogramType + "h_sum{a=\"1\"} 1\nh_count{a=\"2\"} 2\n",
	histogramType + "h_bucket{le=\"inf\"} 3\n", histogramType + "# TYPE g gauge\ng 1\nh_bucket{le=\"0.5\"} 1\n",
	"# TYPE s summary\ns{quantile=\"0.50\"} 1\n", "# TYPE s summary\ns_count 1\n",
	"x 1 0\n", "x 1\nx 2\n", "x 1\ny\n", "x 0x1p3\n", "x{a=\"1\",a=\"2\"} 1\n", "# TYPE x meter\nx 1\n",
}

func TestPushgatewayMatchesOriginal(t *testing.T) {
	t.Parallel()
	g := startGatewayPair(t)
	for path := range strings.FieldsSeq(`job/a/ job/a/i/ job/a/i job/a/h//e/ job/a/h//e/1 job//i/1 job/a/i/..
		job/a/job/b job/a/i/1/i/2 job/a/i@base64/ job/a/%69/1 job/a/i%40base64/YQ job/a/i/a+b%20c job@base64/YS9i
		job@base64/= job/a/__i/1 job/a/i@base64/!`) {
		g.requireSame(t, "PUT", path, "x 1\n")
		g.requireSame(t, "DELETE", path, "")
	}
	for _, body := range samePushBodies {
		g.requireSame(t, "PUT", "job/a", body)
	}

	random := rand.New(rand.NewPCG(testseed.New(t), 0))
	pick := func(from ...string) string { return from[random.IntN(len(from))] }
	for range 200 {
		g.requireSame(t, pick("PUT", "POST", "POST", "DELETE"),
			pick("job/a", "job/a/i/1/k/2", "job/a/k/2/i/1", "job/b/i/"), pick(samePushBodies...))
	}
}

// TestPushgatewayDifferences asserts the differences that docs/how-to/pushgateway.md lists.
func TestPushgatewayDifferences(t *testing.T) {
	t.Parallel()
	g := startGatewayPair(t)
	for _, c := range [][2]string{
		{"job/a/i/1/", "x 1\n"},
		{"job/a%2Fb", "x 1\n"},
		{"job/a", "x 1"},
		{"job/a", "x 1\r\n"},
		{"job/a", "x 1 \n"},
		{"job/a", "x{__a=\"1\"} 1\n"},
		{"job/a", "x{a=\"\\t\"} 1\n"},
		{"job/a", "x 1\n# TYPE x gauge\n"},
		{"job/a", histogramType + "h_bucket{le=\"a\"} 1\n"},
		{"job/a", "# TYPE go_goroutines counter\ngo_goroutines 1\n"}, // The type conflicts with another source.
	} {
		original, duramen := g.push(t, "PUT", c[0], c[1])
		require.False(t, original.accepted, c)
		require.True(t, duramen.accepted, c)
	}
	for _, c := range [][2]string{{"job/a", "x{a=\"\"} 1\nx 2\n"}, {"job/a/push_group/b", "y 1\n"}} {
		original, duramen := g.push(t, "PUT", c[0], c[1])
		require.True(t, original.accepted, c)
		require.False(t, duramen.accepted, c)
	}

	for _, c := range []struct{ path, body, onlyInDuramen string }{
		{"job/a%2Fb%2Fc", "x 1\n", `x{job="a/b/c"} 1`},
		{"job/a", histogramType + "h 1\n", `h{job="a"} 1`},
		{"job/a", histogramType + "h_count 1.5\n", `h_count{job="a"} 1.5`},
		{"job/a", histogramType + "# TYPE g gauge\nh_bucket{le=\"1\"} 1\n", `h_bucket{job="a", le="1"} 1`},
	} {
		g.reset(t)
		original, duramen := g.push(t, "PUT", c.path, c.body)
		require.True(t, original.accepted, c)
		require.NotContains(t, original.series, c.onlyInDuramen)
		require.Contains(t, duramen.series, c.onlyInDuramen)
	}
	require.Contains(t, send(t, "GET", g.original+"/metrics", nil).body, "push_failure_time_seconds")
}
