package isolation

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/hostileinput"
	"github.com/duramendb/duramen/test/poll"
)

var (
	duration = flag.Duration("isolation.duration", 0, "Duration of the attacks. 0 skips the tests.")
	attacker = flag.String("isolation.attacker", "search",
		"Hostile tenant: search, which has the default limits of the guide, or shop, which may have more series.")
)

const (
	containerBytes = 2 << 30
	// headSpan is the time range of a head above which its compaction is due.
	headSpan = 3 * time.Hour

	victimSeries = 100
	ruleInterval = 5 * time.Second
	// victimTimeout is the default timeout of remote write in Prometheus, and of queries in Grafana.
	victimTimeout = 30 * time.Second
)

// The other tests of this package run only with flags, and all need this data.
func TestStoredDataIsAccepted(t *testing.T) {
	build(t)
	d := deploy(t, startIssuer(t), 1, containerBytes)
	defer d.stop(t)
	as(d.Nodes[0], measuredTenant, writer).mustSend(t, hostileinput.StoredData()...)
}

func TestIsolationOnOneNode(t *testing.T) { testIsolation(t, 1) }

func TestIsolationInThreeZones(t *testing.T) { testIsolation(t, 3) }

// testIsolation lets one tenant run all attacks at once. The processes must survive. The other tenant
// must have no failed request and no missed rule evaluation, and its block must be uploaded.
func testIsolation(t *testing.T, zones int) {
	if *duration == 0 {
		t.Skip("needs -isolation.duration")
	}
	build(t)
	d := deploy(t, startIssuer(t), zones, containerBytes,
		fmt.Sprint("-ingester.ship-interval=", min(time.Minute, *duration/10)))
	defer d.stop(t)
	v := victim{d, map[string]string{"search": "shop", "shop": "search"}[*attacker]}
	attacks := append(knownAttacks(t, *attacker), generatedAttacks(t, *attacker)...)

	// The head of the attacker becomes due first, and waits for the stalled reader of its old samples.
	hostile := as(d.Nodes[0], *attacker, writer)
	hostile.mustSend(t, hostileinput.Write("long", 2000, 4000, time.Now().Add(*duration/3-headSpan)))
	hostile.mustSend(t, hostileinput.StoredData()...)
	v.prepare(t, *duration/2)

	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer func() {
		cancel()
		wg.Wait()
		for _, a := range attacks {
			a.report(t)
		}
		t.Logf("peak memory: %d MiB", d.peak.Load()>>20)
		d.requireAlive(t)
	}()
	for _, a := range attacks {
		wg.Go(func() { a.run(ctx, d.Nodes) })
	}
	for _, a := range victimActivities() {
		wg.Go(func() { v.run(ctx, t, a) })
	}

	start := time.Now()
	for tick := time.Tick(time.Second); time.Since(start) < *duration; <-tick {
		d.requireAlive(t)
	}

	// The attacks continue during these checks, because the server would otherwise catch up.
	end := time.Now()
	poll.Until(t, func() error { return v.checkEvaluations(ctx, start, end) }, victimTimeout, time.Second)
	poll.Until(t, func() bool { return len(v.blocks(t)) > 0 }, time.Minute, time.Second, "no block was uploaded")
}

// victim is the well-behaved tenant. It never retries a request.
type victim struct {
	*deployment

	tenant string
}

// prepare starts a recording rule, and makes a head compaction due after the given time.
func (v victim) prepare(t *testing.T, compactAfter time.Duration) {
	t.Helper()
	as(v.Nodes[0], v.tenant, writer).mustSend(t,
		hostileinput.Write("old", victimSeries, 0, time.Now().Add(compactAfter-headSpan)),
		hostileinput.Write("up", victimSeries, 0, time.Now()))
	as(v.Nodes[0], v.tenant, team).mustSend(t, storeGroup(fmt.Sprintf(`{name: g, interval: %s, query_offset: 0s, `+
		`rules: [{alert: Up, expr: up, annotations: {a: '{{ $labels.v }}'}}, `+
		`{record: firing, expr: 'count(timestamp(ALERTS) == time())'}]}`, ruleInterval)))

	poll.Until(t, func() error {
		return v.checkEvaluations(t.Context(), time.Now(), time.Now())
	}, time.Minute, 200*time.Millisecond)
	require.Empty(t, v.blocks(t), "a block was uploaded before the attacks")
}

// activity is a request that the victim repeats. The response must contain want.
type activity struct {
	name, role string
	interval   time.Duration
	next       func() request
	want       string
}

func victimActivities() []activity {
	query := func(expr string) func() request { return func() request { return get(queryPath, "query", expr) } }
	all := fmt.Sprintf(`"%d"]`, victimSeries)
	return []activity{
		{"write", writer, 250 * time.Millisecond, func() request {
			return hostileinput.Write("up", victimSeries, 0, time.Now())
		}, ""},
		{"write of a new series", writer, time.Second, func() request {
			return hostileinput.Write(fmt.Sprint("new", client.Now()), 1, 0, time.Now())
		}, ""},
		{"instant query", team, 500 * time.Millisecond, query("sum(up)"), all},
		{"range query", team, time.Second, func() request {
			now := time.Now().Unix()
			form := get("", "query", "sum(old)", "start", fmt.Sprint(now-6*3600), "end", fmt.Sprint(now), "step", "60")
			return request{
				Method: http.MethodPost, Path: queryPath + "_range", Body: []byte(form.Query.Encode()),
				Header: http.Header{"Content-Type": {formType}},
			}
		}, all},
		{"label query", team, time.Second, func() request { return get("/prometheus/api/v1/labels") }, `"v"`},
		{"large query", team, 10 * time.Second, query("max_over_time(vector(7)[8d:1s])"), `"7"]`},
		// The ruler repeats evaluations after a stall, so complete results do not prove timely alerts.
		{"rule result", team, time.Second, query(fmt.Sprintf("last_over_time(firing[%s])", victimTimeout)), all},
	}
}

func (v victim) run(ctx context.Context, t *testing.T, a activity) {
	var sent, failed int
	var slowest time.Duration
	for ; ctx.Err() == nil; pause(ctx, a.interval) {
		start := time.Now()
		requestCtx, cancel := context.WithTimeout(t.Context(), victimTimeout)
		res := as(v.Nodes[sent%len(v.Nodes)], v.tenant, a.role).send(requestCtx, a.next())
		cancel()
		sent++
		slowest = max(slowest, time.Since(start))
		if !res.ok() || !strings.Contains(res.body, a.want) {
			if failed++; failed <= 5 {
				t.Errorf("%s: the victim's %s failed: %s", start.Format(time.TimeOnly), a.name, res)
			}
		}
	}
	t.Logf("victim's %s: %d requests, %d failed, slowest %s", a.name, sent, failed, slowest.Round(time.Millisecond))
}

// checkEvaluations returns an error unless the rule group has a correct result for each interval from
// start to end.
func (v victim) checkEvaluations(ctx context.Context, start, end time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, victimTimeout)
	defer cancel()
	res := as(v.Nodes[0], v.tenant, team).send(ctx, get(queryPath, "query", "firing[1d]"))
	var body struct {
		Data struct {
			Result []client.Series `json:"result"`
		} `json:"data"`
	}
	if json.Unmarshal([]byte(res.body), &body) != nil || len(body.Data.Result) != 1 {
		return fmt.Errorf("the rule has no result: %s", res)
	}

	covered := start.UnixMilli()
	for _, p := range body.Data.Result[0].Values {
		if p.T <= covered && p.V == victimSeries {
			covered = max(covered, p.T+ruleInterval.Milliseconds())
		}
	}
	if covered <= end.UnixMilli() {
		return fmt.Errorf("the rule evaluation at %s is missing", time.UnixMilli(covered).Format(time.TimeOnly))
	}
	return nil
}

// blocks lists the complete blocks of the victim in the bucket.
func (v victim) blocks(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(v.Bucket(), v.tenant, "*", "meta.json"))
	require.NoError(t, err)
	return files
}
