package app

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/push"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/distributor/pushgateway"
	"github.com/duramendb/duramen/distributor/ruleresults"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/poll"
)

var fullDay = flag.Bool("pushgateway.full", false, "Run the node during the whole simulated day, which is slow.")

// pushNode is a single node that runs in the fake time of a synctest bubble, without a listener.
type pushNode struct {
	*node
	dir string
	// without lists the components that do not run. Those that sync files periodically make fake time slow.
	without []string
}

// withPushNode starts a node in fake time and calls test with it.
func withPushNode(t *testing.T, test func(t *testing.T, n *pushNode), args ...string) {
	t.Parallel()
	faketime.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 20, 0, time.UTC)))
		n := &pushNode{
			node: &node{t: t, log: &logBuffer{}, url: "http://localhost"}, dir: t.TempDir(),
			without: []string{"http server", "health", "clock", "ruler"},
		}
		n.start(args...)
		defer func() {
			n.stop()
			if t.Failed() {
				t.Log(n.log.String())
			}
		}()
		test(t, n)
	})
}

func (n *pushNode) start(args ...string) {
	a, err := New(testConfig(n.dir, append(args, "-log.level=warn")...), n.log)
	require.NoError(n.t, err)
	for i, c := range a.components {
		if slices.Contains(n.without, c.name) {
			a.components[i].service = service.NewService(c.name, service.Phases{})
		}
	}
	ctx, cancel := context.WithCancel(n.t.Context())
	n.App, n.cancel, n.exited = a, cancel, make(chan error, 1)
	n.client = &http.Client{Transport: handlerTransport{a.http.Handler}}
	go func() { n.exited <- a.Run(ctx) }()
	n.pass(time.Second)
	require.NoError(n.t, n.notRunning())
}

// restart stops the node for the given time.
func (n *pushNode) restart(outage time.Duration, args ...string) {
	n.stop()
	time.Sleep(outage)
	n.start(args...)
}

func (n *pushNode) runRuler() {
	n.without = []string{"http server"}
	n.restart(0)
}

func (n *pushNode) pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// send sends a request to the group with the given path, and requires status 202.
func (n *pushNode) send(method, group, body string) {
	n.t.Helper()
	res := n.do(method, "/metrics/"+group, strings.NewReader(body))
	require.Equal(n.t, http.StatusAccepted, res.status, res.body)
	n.pass(5 * time.Millisecond) // Fake time stands still, but a push may be 1 ms after the previous push.
}

// requireValues checks the current result of a selector, without the push time. Each series is
// formatted as "name/job=value".
func (n *pushNode) requireValues(want ...string) {
	n.t.Helper()
	result, _, err := n.querier.QueryRule(n.t.Context(), tenant.Anonymous, nil,
		`{push_group!="", __name__!="push_time_seconds"}`, time.Now())
	require.NoError(n.t, err)
	var got []string
	for _, s := range result {
		got = append(got, fmt.Sprintf("%s/%s=%v", s.Metric.Get(labels.MetricName), s.Metric.Get("job"), s.F))
	}
	require.ElementsMatch(n.t, want, got, "at %s", time.Now())
}

// requireLasting checks the values now, and every 30 seconds until all earlier samples have left the
// lookback window.
func (n *pushNode) requireLasting(want ...string) {
	n.t.Helper()
	for range 15 {
		n.requireValues(want...)
		n.pass(30 * time.Second)
	}
}

func (n *pushNode) value(expr string) string {
	n.t.Helper()
	return n.query("", expr, time.Now())
}

const repetitionFailures = "duramen_pushgateway_repetition_failures_total"

func TestPushgatewayMethods(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x{k=\"1\"} 1\nx{k=\"2\"} 2\ny 3\n"+
			"# TYPE s summary\ns{quantile=\"0.5\"} 4\ns_sum 5\ns_count 6")
		n.send("PUT", "job/b", "x 7")
		n.requireLasting("x/a=1", "x/a=2", "y/a=3", "s/a=4", "s_sum/a=5", "s_count/a=6", "x/b=7")

		n.send("POST", "job/a", "x{k=\"2\"} 8\n# TYPE s summary\ns_sum 9\ns_count 10")
		n.requireLasting("x/a=8", "y/a=3", "s_sum/a=9", "s_count/a=10", "x/b=7")
		require.Equal(t, "2", n.value(`x{k="2"} offset 451s`), "a repetition must not move a value into the past")
		require.Equal(t, "450", n.value(`round(time() - push_time_seconds{job="a"})`))

		n.send("PUT", "job/a", "z 11")
		n.send("DELETE", "job/b", "")
		n.send("DELETE", "job/unknown", "")
		n.requireLasting("z/a=11")

		n.send("PUT", "job/a", "")
		n.requireLasting()
		require.Equal(t, "1", n.value(`count(push_time_seconds)`))
		require.Zero(t, n.metricSum(repetitionFailures))
	})
}

func TestPushedSummaryReplacesBucketsButNoGauge(t *testing.T) {
	withPushNode(t, func(_ *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x_bucket 1\n# TYPE y histogram\ny_bucket{le=\"+Inf\"} 2\ny_sum 2\ny_count 2")
		n.send("POST", "job/a", "# TYPE x summary\nx_sum 3\nx_count 4\n# TYPE y summary\ny_sum 5\ny_count 6")
		n.requireValues("x_bucket/a=1", "x_sum/a=3", "x_count/a=4", "y_sum/a=5", "y_count/a=6")
	})
}

func TestPushgatewayLabels(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a/zone/z", `x{job="body", zone="body", instance="i", push_group="job/b"} 1`+
			"\ny 2\npush_time_seconds 3")
		n.send("PUT", "job@base64/YS9i/instance@base64/=", `x{instance="i"} 4`)
		n.send("DELETE", "job/a", "") // A group is identified by all of its labels.
		n.pass(6 * time.Minute)
		require.Equal(t, "1", n.value(`x{job="a", zone="z", instance="i", push_group="job/a/zone/z"}`))
		require.Equal(t, "2", n.value(`y{job="a", instance=""}`))
		require.Equal(t, "360", n.value(`round(time() - push_time_seconds{job="a"})`))
		require.Equal(t, "4", n.value(`x{job="a/b", instance="", push_group="job/a%2Fb/instance@base64/="}`))
	})
}

func TestPushgatewayOrdersPushesWithinOneMillisecond(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		for _, method := range []string{"PUT", "DELETE", "PUT", "POST"} {
			res := n.do(method, "/metrics/job/a", strings.NewReader(fmt.Sprint("x ", len(method))))
			require.Equal(t, http.StatusAccepted, res.status, res.body)
		}
		n.pass(5 * time.Millisecond)
		n.requireValues("x/a=4")

		var pushes sync.WaitGroup
		statuses := make([]int, 8)
		for i := range statuses {
			pushes.Go(func() {
				statuses[i] = n.do("PUT", "/metrics/job/a", strings.NewReader(fmt.Sprint("x ", i))).status
			})
		}
		pushes.Wait()
		require.Equal(t, slices.Repeat([]int{http.StatusAccepted}, 8), statuses)
	})
}

func TestPushgatewayRejectedPushKeepsOldValues(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1\ny 2")
		n.pass(time.Minute)
		for body, want := range map[string]string{
			"x 3\nz 3 1000":                             "must not have a timestamp",
			"x 3\nx{job=\"b\"} 4":                       "contains a series twice",
			"x 3\nz{cluster=\"c\",__replica__=\"r\"} 3": "both labels of an HA pair",
			"x 3\nz{": "parse request body",
		} {
			res := n.do("PUT", "/metrics/job/a", strings.NewReader(body))
			require.Equal(t, http.StatusBadRequest, res.status, body)
			require.Contains(t, res.body, want)
		}
		n.pass(time.Second)
		n.requireValues("x/a=1", "y/a=2")

		res := n.do("PUT", "/metrics/job/a", strings.NewReader("x 5\ny{k=\""+strings.Repeat("v", 5000)+"\"} 6"))
		require.Equal(t, http.StatusBadRequest, res.status)
		require.Contains(t, res.body, "1 of 2 samples were discarded, the rest were stored")
		require.Contains(t, res.body, "no series was removed from the group")
		require.Equal(t, "61", n.value(`round(time() - push_time_seconds)`))
		n.requireLasting("x/a=5", "y/a=2")
	})
}

func TestPushedValueLastsForADayWithRestarts(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1")
		uptime := 10 * time.Minute
		if *fullDay {
			uptime = 3*time.Hour - 30*time.Second
		}
		for range 8 {
			n.pass(uptime)
			n.requireValues("x/a=1")
			n.restart(3*time.Hour - uptime)
		}
		n.pass(10 * time.Second)
		n.requireValues("x/a=1")
		if *fullDay {
			require.Equal(t, "1440", n.value("sum_over_time(x[1d:1m])"), "the value must be visible in every minute")
		}
		require.Zero(t, n.metricSum(repetitionFailures))
	})
}

// TestPushgatewayAfterOutage sends the requests after the start, but before the first repetition. The
// query limits would reject an ordinary query for the values.
func TestPushgatewayAfterOutage(t *testing.T) {
	limits := []string{
		"-limits.max-query-length=10m", "-limits.out-of-order-time-window=0", "-limits.max-rule-groups-per-tenant=1",
	}
	withPushNode(t, func(t *testing.T, n *pushNode) {
		for _, job := range []string{"put", "post", "delete", "idle", "earlier"} {
			n.send("PUT", "job/"+job, "x 1\ny 2")
		}
		n.pass(5 * time.Minute)
		n.send("DELETE", "job/earlier", "")
		n.send("PUT", "job/late", "x 3") // This value is not repeated before the outage.

		n.restart(24*time.Hour, limits...)
		n.requireValues()
		n.send("PUT", "job/put", "x 4")
		n.send("POST", "job/post", "x 5")
		n.send("DELETE", "job/delete", "")
		n.requireValues("x/put=4", "x/post=5")

		n.pass(15 * time.Second)
		want := []string{"x/put=4", "x/post=5", "y/post=2", "x/idle=1", "y/idle=2", "x/late=3"}
		n.requireLasting(want...)

		n.restart(6*24*time.Hour, limits...)
		n.pass(15 * time.Second)
		n.requireLasting(want...)
		require.Zero(t, n.metricSum(repetitionFailures))
	}, limits...)
}

func TestPushOvertakesRepetition(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.without = append(n.without, "pushgateway")
		n.restart(0)
		n.send("PUT", "job/a", "x 1\ny 2")
		n.send("PUT", "job/b", "x 3")
		n.send("PUT", "job/c", "x 4")
		n.pass(3 * time.Minute)

		// The repetition has read the old values, and writes them after the requests.
		overtake := sync.OnceFunc(func() {
			n.do("PUT", "/metrics/job/a", strings.NewReader("x 5"))
			n.do("DELETE", "/metrics/job/b", nil)
		})
		scan := func(
			ctx context.Context, id string, mint, maxt int64, m *labels.Matcher, read func(storage.SeriesSet) error,
		) error {
			if m.Name == "push_group" {
				defer overtake()
			}
			return n.querier.Scan(ctx, id, mint, maxt, m, read)
		}
		gateway := pushgateway.New(n.distributor, scan, n.guardedBucket, n.limits, n.inflight, n.accounts,
			func(string) bool { return true }, n.logger("pushgateway"), nil)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { _ = gateway.Run(ctx) })
		defer running.Wait()
		defer cancel()

		n.pass(10 * time.Second)
		require.Equal(t, "1", n.value("count_over_time(push_repetition_time_seconds[1h])"))
		n.requireLasting("x/a=5", "x/c=4")
		require.NotContains(t, n.log.String(), "failed to repeat")
		require.Zero(t, n.metricSum("duramen_distributor_discarded_samples_total"))
		require.Zero(t, n.metricSum("duramen_ruler_discarded_writes_total"))
	})
}

// TestPushAfterDeleteByRulerWithFastClock covers stale markers in the future. They are the only samples
// of the group since the checkpoint if a repetition has run after the DELETE.
func TestPushAfterDeleteByRulerWithFastClock(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		const skew = 20 * time.Second
		app := ruleresults.New(n.distributor).Appendable(tenant.Anonymous).Appender(t.Context())
		for _, name := range []string{"x", "push_time_seconds"} {
			_, err := app.Append(0, labels.FromStrings(labels.MetricName, name, "job", "a", "push_group", "job/a"),
				time.Now().Add(skew).UnixMilli(), math.Float64frombits(value.StaleNaN))
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())

		n.send("PUT", "job/a", "x 1")
		n.pass(skew)
		n.requireLasting("x/a=1")
	})
}

// TestSlowPushIsNotStored covers a push that ends after a repetition with a later timestamp, which
// would hide its values.
func TestSlowPushIsNotStored(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1")
		body, upload := io.Pipe()
		go func() {
			for range 22 {
				time.Sleep(5 * time.Second)
				_, _ = io.WriteString(upload, "\n")
			}
			_, _ = io.WriteString(upload, "x 2")
			_ = upload.Close()
		}()
		require.Equal(t, http.StatusServiceUnavailable, n.do("PUT", "/metrics/job/a", body).status)
		n.requireValues("x/a=1")
	})
}

func TestRepetitionDoesNotWaitForClientBacklog(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.runRuler()
		rule := "name: g\nrules: [{record: r, expr: vector(1)}]"
		require.Less(t, n.do("POST", "/api/v1/rules/ns", strings.NewReader(rule)).status, 300)
		n.send("PUT", "job/a", "x 1")
		n.pass(3 * time.Minute)

		behind := time.Now()
		n.restart(time.Hour)
		for range 40 { // A remote-write client slowly sends the samples of the outage.
			behind = behind.Add(10 * time.Second)
			require.Less(t, n.push("/api/v1/push", "", "scraped", 1, behind).status, 300)
			n.pass(5 * time.Second)
			n.requireValues("x/a=1")
		}
		require.Empty(t, n.value("r"), "the test needs rules that wait for the backlog")
	})
}

func TestRuleResultsDoNotJoinPushedGroups(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.runRuler()
		rules := "name: g\nrules: [{record: doubled, expr: 2 * x}, {alert: High, expr: x > 1}]"
		require.Less(t, n.do("POST", "/api/v1/rules/ns", strings.NewReader(rules)).status, 300)
		n.send("PUT", "job/a", "x 2")
		n.pass(4 * time.Minute)
		n.send("PUT", "job/a", "x 3")
		require.Equal(t, "1", n.value(`ALERTS{exported_push_group="job/a"}`))

		n.requireLasting("x/a=3")
		require.Equal(t, "6", n.value(`doubled{exported_push_group="job/a"}`))
		require.Zero(t, n.metricSum("duramen_ruler_discarded_writes_total"))
	})
}

func TestPushgatewayRepeatsOnlyItsOwnGroups(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		for id, body := range map[string]string{
			tenant.Anonymous: `foreign{push_group="job/b"} 1`,
			"never-pushes":   `foreign{push_group="job/b"} 1` + "\n" + `push_time_seconds{push_group="job/b"} 2e9`,
		} {
			res := n.do("POST", "/api/v1/import/prometheus", strings.NewReader(body), tenant.HeaderName, id)
			require.Equal(t, http.StatusNoContent, res.status, res.body)
		}
		n.send("PUT", "job/a", "x 1")
		n.pass(7 * time.Minute)
		n.requireValues("x/a=1")
		require.Empty(t, n.query("never-pushes", `{__name__=~".+"}`, time.Now()))
		require.Equal(t, []string{tenant.Anonymous}, n.pushingTenants())
	})
}

func (n *pushNode) pushingTenants() (ids []string) {
	err := n.guardedBucket.List(n.t.Context(), "~duramen/pushgateway/", true, func(o bucket.Object) error {
		ids = append(ids, filepath.Base(o.Key))
		return nil
	})
	require.NoError(n.t, err)
	return ids
}

func TestPushedGroupExpires(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1")
		n.send("PUT", "job/b", "x 2")
		n.pass(9 * time.Minute)
		n.send("POST", "job/b", "")
		n.requireValues("x/a=1", "x/b=2")
		n.pass(3 * time.Minute)
		n.requireValues("x/b=2")
		require.Equal(t, "1", n.value("count(push_time_seconds)"))

		n.pass(20 * time.Minute)
		require.Empty(t, n.value(`{__name__=~".+"}`), "a tenant without groups must become idle")
		n.send("POST", "job/a", "y 3")
		n.requireLasting("y/a=3")
	}, "-limits.pushgateway-keep=10m")
}

func TestPushgatewayRepeatsHistograms(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "h", Help: "Help.", NativeHistogramBucketFactor: 1.1, Buckets: []float64{1},
		})
		pusher := push.New(n.url, "a").Client(n.client).Collector(h)
		for range 2 {
			h.Observe(0.5)
			require.NoError(t, pusher.Push())
			n.pass(7 * time.Minute)
		}
		require.Equal(t, "2", n.value("histogram_count(h)"))
		require.Equal(t, "2", n.value(`h_bucket{le="1.0"}`))
		require.Equal(t, "0", n.value("resets(h[1h])"))

		require.NoError(t, pusher.Delete())
		n.pass(time.Millisecond)
		n.requireLasting()
	})
}

func TestPushgatewayLimits(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		var body strings.Builder
		for i := range 1200 {
			fmt.Fprintf(&body, "x{i=\"%d\"} 1\n", i)
		}
		n.send("PUT", "job/a", body.String())
		res := n.do("PUT", "/metrics/job/b", strings.NewReader("y 1"))
		require.Equal(t, http.StatusTooManyRequests, res.status)
		require.NotEmpty(t, res.header.Get("Retry-After"))

		// The repetition exceeds the burst size and the limit on fetched series.
		n.pass(7 * time.Minute)
		require.Equal(t, "1", n.value(`x{i="0"}`))
		require.Equal(t, "1", n.value(`x{i="1199"}`))
		require.Zero(t, n.metricSum(repetitionFailures))
	}, "-limits.ingestion-rate=50", "-limits.max-fetched-series-per-query=10")
}

// A pushed push_time_seconds is ignored, but its labels are built first. Without a charge, a long path
// and many such lines would take quadratic time.
func TestIgnoredPushTimesAreCharged(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		body := strings.NewReader(strings.Repeat("push_time_seconds 1\n", 2000))
		res := n.do("PUT", "/metrics/job/"+strings.Repeat("a", 2000), body)
		require.Equal(t, http.StatusRequestEntityTooLarge, res.status, res.body)
	}, "-limits.max-request-bytes=100000")
}

// A push has two memory accounts. On an idle server, no size may get a status that asks for a retry.
func TestPushThatNeverFitsIsNotRetried(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		var body strings.Builder
		for series, size, status := 0, 500, 0; status != http.StatusRequestEntityTooLarge; size += size / 4 {
			for ; series < size; series++ {
				fmt.Fprintf(&body, "x{i=\"%d\"} 1\n", series)
			}
			res := n.do("PUT", "/metrics/job/a", strings.NewReader(body.String()+"malformed"))
			status = res.status
			require.Contains(t, []int{http.StatusBadRequest, http.StatusRequestEntityTooLarge}, status, res.body)
		}
	}, "-limits.max-memory-bytes=16MiB")
}

func TestDropSeriesEndsPushedSeries(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1\ny 2")
		n.restart(time.Minute, "-limits.drop-series=[y, push_time_seconds]")
		n.send("PUT", "job/a", "x 3\ny 4")
		n.pass(2 * time.Minute)
		n.requireLasting("x/a=3")
	})
}

func TestFailedRepetitionIsReportedAndValuesReturn(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1\ny{a=\"1\",b=\"2\"} 2")
		n.pass(3 * time.Minute)
		n.restart(0, "-limits.max-label-names-per-series=4")
		n.pass(20 * time.Minute)
		n.requireValues("x/a=1")
		require.InDelta(t, 20, n.metricSum(repetitionFailures), 1)
		require.Regexp(t, `failed to repeat pushed values.*tenant=anonymous.*too_many_labels`, n.log.String())

		n.restart(0)
		n.pass(10 * time.Second)
		n.requireLasting("x/a=1", "y/a=2")
	})
}

func TestRepetitionContinuesDuringBucketOutage(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1")
		n.pass(6 * time.Minute)
		dir := n.cfg.bucketDir()
		require.NoError(t, os.Rename(dir, dir+".away"))
		require.NoError(t, os.WriteFile(dir, nil, 0o600))
		n.requireLasting("x/a=1")
		n.send("PUT", "job/b", "x 2")
		n.requireLasting("x/a=1", "x/b=2")
		require.Contains(t, n.log.String(), "failed to list the tenants with pushed values")
		require.NoError(t, os.Remove(dir))
		require.NoError(t, os.Rename(dir+".away", dir))
	})
}

func TestTenantDeletionEndsRepetition(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send("PUT", "job/a", "x 1")
		n.pass(time.Minute)
		require.Less(t, n.do("POST", "/compactor/delete_tenant", nil).status, 300)
		n.pass(3 * time.Minute)
		require.Equal(t, http.StatusGone, n.do("PUT", "/metrics/job/a", strings.NewReader("x 2")).status)
		require.Zero(t, n.metricSum(repetitionFailures))
	})
}

func TestPushgatewayMarkerIsDeletedWithTenant(t *testing.T) {
	n := &pushNode{node: startNode(t, testConfig(t.TempDir(), "-manifest.tenant-deletion-grace-period=0s"))}
	require.Equal(t, http.StatusAccepted, n.do("PUT", "/metrics/job/a", strings.NewReader("x 1")).status)
	require.Len(t, n.pushingTenants(), 1)

	require.Less(t, n.do("POST", "/compactor/delete_tenant", nil).status, 300)
	poll.Until(t, func() bool {
		_ = n.reconciler.Scan(t.Context(), 0) // The status shows whether the purge has succeeded.
		return strings.Contains(n.do("GET", "/compactor/delete_tenant_status", nil).body, `"state":"deleted"`)
	}, 30*time.Second, 50*time.Millisecond)
	require.Empty(t, n.pushingTenants())
}

func TestPushedSeriesAreRelabeledOnce(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.send(http.MethodPut, "job/a", "x 1\ny 2\njunk 3\n")
		n.send(http.MethodPut, "job/a", "x{job=\"b\",kind=\"old\"} 4\ny 5\n")
		n.requireLasting("new_x/a=4", "new_y/a=5")
		n.send(http.MethodPost, "job/a", "x{kind=\"new\"} 6\n")
		n.requireValues("new_x/a=4", "new_x/a=6", "new_y/a=5")

		res := n.do(http.MethodPut, "/metrics/job/a", strings.NewReader("x{pod=\"1\"} 1\nx{pod=\"2\"} 2\n"))
		require.Equal(t, http.StatusBadRequest, res.status, res.body)
		n.send(http.MethodDelete, "job/a", "")
		n.requireValues()
	}, `-limits.metric-relabel-configs=[{action: drop, source_labels: [__name__], regex: junk},
		{action: labelkeep, regex: "__name__|job|kind"},
		{source_labels: [__name__], target_label: __name__, replacement: "new_$1"}]`)
}
