package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/e2e/process"
)

// These are the servers of the years workload. The first two are Duramen with and without rollups.
const (
	rollupServer     = "duramen"
	rawServer        = "raw"
	prometheusServer = "prometheus"
	victoriaServer   = "victoria-metrics"
)

const (
	month, year = 30 * 24 * time.Hour, 365 * 24 * time.Hour
	yearStep    = 6 * time.Hour
	// minDays ensures that the data includes a week for which a rollup is due.
	minDays = 9
	// shortRetention applies to a quarter of the series in the row "retention".
	shortRetention = 14 * 24 * time.Hour
	retentionRule  = `overrides: {%s: {retention_by_selector: [{match: '{namespace="shop-0"}', keep: %s}]}}`
	// sizeRow is the name of the row that measures the size of rollups for real metrics.
	sizeRow = "size"
)

// yearRow is a query of the years workload, with its data and its performance targets.
type yearRow struct {
	name  string
	data  yearData
	query query
	// before is the distance between the end of the query and the end of the data.
	before time.Duration
	// retention applies retentionRule. Only Duramen can run such a row.
	retention bool
	// memoryBytes is Duramen's memory limit. If it is 0, the default applies.
	memoryBytes int64
	// s3 also runs the query with empty caches on an S3 server.
	s3 bool
	// ofRaw and ofVictoria are the targets for the CPU time, as fractions of the CPU time of these
	// servers. peakMB is the target for the peak memory. 0 means no target.
	ofRaw, ofVictoria, peakMB float64
}

func yearRows() []*yearRow {
	fast := yearData{name: "15s", interval: 15 * time.Second, pods: 10}
	slow := yearData{name: "60s", interval: time.Minute, pods: 20, nodes: 10}
	native := yearData{name: "native", interval: time.Minute, pods: 4, native: true}
	// The windows are Grafana's $__rate_interval, which is the step plus the scrape interval.
	panel := func(expression string) query { return panels(year, yearStep, expression)[0] }
	fastPanel := panel(`sum by (code) (rate(http_requests_total[6h15s]))`)

	return []*yearRow{
		{name: "year-15s", data: fast, query: fastPanel, s3: true, ofRaw: 0.1, ofVictoria: 0.1},
		{
			name: "year-60s", data: slow, query: panel(`sum by (code) (rate(http_requests_total[6h1m]))`),
			s3: true, ofRaw: 0.2, peakMB: 200,
		},
		{
			name: "error-ratio", data: slow, before: 37*time.Minute + 13*time.Second, ofRaw: 0.5,
			query: panels(0, 0,
				`sum(increase(http_requests_total{code="500"}[30d])) / sum(increase(http_requests_total[30d]))`)[0],
		},
		// The target is a tenth of the CPU time without rollups and without running sums. No setting
		// disables running sums. That CPU time was 1.85 times the CPU time of VictoriaMetrics.
		{
			name: "uptime", data: slow, query: panels(month, time.Hour, `avg(avg_over_time(up[30d]))`)[0],
			ofVictoria: 0.185,
		},
		{name: "short-series", data: slow, query: panel(`rate(http_requests_total[6h1m])`), memoryBytes: 1 << 30},
		{name: "retention", data: fast, query: fastPanel, retention: true, ofRaw: 0.1},
		{name: "histograms", data: native, query: panel(yearQuantile(nativeHistograms))},
	}
}

func yearQuantile(f histogramFormat) string {
	return f.quantile("0.99", "rate(%s[6h1m])", "http_request_duration_seconds", "", "job")
}

// yearPeriod is the half-open time range of the generated samples, in milliseconds.
type yearPeriod struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
}

// years measures queries over long time ranges.
type years struct {
	days                 int
	rows, binary         string
	prepareOnly, rebuild bool

	dir     string
	servers []string
	rounds  int
	period  yearPeriod
	built   map[string]bool // the buckets that this run has prepared
	report  yearReport
}

func (y *years) registerFlags(f *flag.FlagSet) {
	f.IntVar(&y.days, "days", 365, "Number of days of samples in the years workload.")
	f.StringVar(&y.rows, "rows", "", "Regular expression that selects rows of the years workload: year-15s, year-60s, "+
		"error-ratio, uptime, short-series, retention, histograms, size.")
	f.StringVar(&y.binary, "duramen", "", "Duramen binary for the years workload. If empty, it is built.")
	f.BoolVar(&y.prepareOnly, "prepare", false, "Create the data of the years workload in -dir, and run no queries.")
	f.BoolVar(&y.rebuild, "rebuild", false, "Build the rollups of the years workload again, even if -dir has them.")
}

// run measures the selected rows and prints the results. It fails if two results differ.
func (y *years) run(ctx context.Context) error {
	selected, err := regexp.Compile(y.rows)
	if err != nil {
		return fmt.Errorf("invalid -rows value: %w", err)
	}
	rows := slices.DeleteFunc(yearRows(), func(r *yearRow) bool { return !selected.MatchString(r.name) })
	if len(rows) == 0 && !selected.MatchString(sizeRow) {
		return fmt.Errorf("invalid -rows value %q: no row matches", y.rows)
	}
	if err := y.setUp(ctx); err != nil {
		return err
	}
	fmt.Printf("%d days until %s, %d CPUs, %s\n",
		y.days, time.UnixMilli(y.period.End).UTC().Format(time.DateOnly), runtime.NumCPU(), runtime.Version())
	defer y.report.print()

	for _, r := range rows {
		err := y.prepare(ctx, r)
		if err == nil && !y.prepareOnly {
			fmt.Fprintln(os.Stderr, "measuring", r.name)
			err = y.measure(ctx, r)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
	}
	if selected.MatchString(sizeRow) {
		return y.measureRealSize(ctx)
	}
	return nil
}

// setUp validates the flags, finds the binaries and determines the time range of the samples.
func (y *years) setUp(ctx context.Context) (err error) {
	if y.days < minDays {
		return fmt.Errorf("invalid -days value %d: must be at least %d", y.days, minDays)
	}
	for _, name := range y.servers {
		if !slices.Contains([]string{rollupServer, rawServer, prometheusServer, victoriaServer}, name) {
			return fmt.Errorf("unknown server %q: must be duramen, raw, prometheus or victoria-metrics", name)
		}
	}
	if _, err := process.Tool(victoriaServer); err != nil {
		fmt.Printf("skipping %s: %v\n\n", victoriaServer, err)
		y.servers = slices.DeleteFunc(y.servers, func(name string) bool { return name == victoriaServer })
	}
	if y.binary == "" {
		y.binary, err = process.Build(ctx, false)
	} else {
		y.binary, err = filepath.Abs(y.binary)
	}
	if err != nil {
		return err
	}

	y.built = map[string]bool{}
	y.dir = filepath.Join(y.dir, fmt.Sprintf("%d-days", y.days))
	y.period, err = once(y.dir, func() (yearPeriod, error) {
		// Queries read the last 11 hours only from ingesters.
		end := rollup.DayOf(time.Now().Add(-12 * time.Hour).UnixMilli())
		return yearPeriod{Start: end - int64(y.days)*rollup.Day, End: end}, nil
	})
	return err
}

func isDuramen(name string) bool { return name == rollupServer || name == rawServer }

// serversOf returns the names of the selected servers that can run a row.
func (y *years) serversOf(r *yearRow) []string {
	return slices.DeleteFunc(slices.Clone(y.servers), func(name string) bool { return r.retention && !isDuramen(name) })
}

// prepare creates the missing data for a row.
func (y *years) prepare(ctx context.Context, r *yearRow) error {
	blocks, err := y.writeBlocks(ctx, r.data)
	if err == nil && slices.Contains(y.serversOf(r), victoriaServer) {
		err = y.loadVictoriaMetrics(ctx, r)
	}
	dir := filepath.Dir(y.bucketDir(r))
	if err != nil || y.built[dir] || !slices.ContainsFunc(y.servers, isDuramen) {
		return err
	}

	if y.rebuild {
		if err := os.RemoveAll(dir); err != nil {
			return err
		}
	}
	build, err := once(dir, func() (rollupBuild, error) { return y.buildBucket(ctx, r, blocks) })
	if err == nil {
		y.built[dir] = true
		y.report.addBuild(r, build)
	}
	return err
}

// start starts the named server on the data of a row. Duramen starts with empty caches.
func (y *years) start(ctx context.Context, r *yearRow, name string, args ...string) (*server, error) {
	kind, binary, dir := name, "", filepath.Join(y.dir, r.data.name, name)
	switch name {
	case prometheusServer:
		args = append(args,
			"--storage.tsdb.retention.time=20y", "--storage.tsdb.max-block-duration=24h", "--query.timeout=30m")
	case victoriaServer:
		args = append(args, "-retentionPeriod=20y", "-search.maxQueryDuration=30m")
	default:
		kind, binary, dir = "duramen", y.binary, filepath.Join(y.dir, "servers", name)
		if err := os.RemoveAll(dir); err != nil {
			return nil, err
		}
		args = append(args, "-bucket.filesystem.directory="+y.bucketDir(r), "-compactor.interval=0",
			fmt.Sprint("-memory.limit-bytes=", r.memoryBytes))
	}
	if name == rawServer {
		args = append(args, "-limits.rollup-interval=0")
	}
	if r.retention {
		file := filepath.Join(y.dir, "retention.yaml")
		if err := os.WriteFile(file, fmt.Appendf(nil, retentionRule, tenantID, shortRetention), 0o644); err != nil {
			return nil, err
		}
		args = append(args, "-limits.overrides-file="+file, "-limits.retention-grace-period=0")
	}

	s, err := start(ctx, kind, binary, dir, false, args...)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	s.writer.HTTP.Timeout = time.Hour
	return s, nil
}

// url returns the request of a row for the named server.
func (y *years) url(r *yearRow, name string) string {
	q := r.query
	q.lookback = min(q.lookback, time.Duration(y.days)*24*time.Hour)
	if r.data.native && name == victoriaServer {
		q.selector = yearQuantile(rangeHistograms)
	}
	return q.url(y.period.End-r.before.Milliseconds(), "")
}

// measure sends the query of a row to newly started servers in turn. The first round fills the caches
// and is not measured. Prometheus gets only one request, because it needs up to a minute.
func (y *years) measure(ctx context.Context, r *yearRow) error {
	var servers []*server
	defer func() { stopAll(servers) }()
	for _, name := range y.serversOf(r) {
		s, err := y.start(ctx, r, name)
		if err != nil {
			return err
		}
		servers = append(servers, s)
	}

	results := newYearResults(r, time.Now())
	costs := map[string][]cost{}
	for round := range y.rounds + 1 {
		for _, s := range servers {
			if s.name == prometheusServer && round != 1 {
				continue
			}
			response, took, err := s.runQuery(ctx, 0, y.url(r, s.name), true)
			if err == nil {
				err = results.check(response, s.exact)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if round > 0 {
				costs[s.name] = append(costs[s.name], took)
			}
		}
	}

	err := y.report.addQuery(r, servers, costs)
	stopAll(servers)
	for _, s := range servers {
		if r.s3 && isDuramen(s.name) {
			err = errors.Join(err, y.measureS3(ctx, r, s.name, results))
		}
	}
	return err
}

// yearResults compares all responses to the query of a row.
type yearResults struct {
	want    string
	ignored *regexp.Regexp // matches points that are not compared; may be nil
}

// newYearResults returns a comparison for requests that are sent in the hours after now. A retention
// boundary moves between requests, so the two steps whose windows can contain it are not compared.
func newYearResults(r *yearRow, now time.Time) *yearResults {
	if !r.retention {
		return &yearResults{}
	}
	step := now.Add(-shortRetention).Truncate(yearStep).Add(yearStep)
	pattern := fmt.Sprintf(`\[(%d|%d),"[^"]*"\]`, step.Unix(), step.Add(yearStep).Unix())
	return &yearResults{ignored: regexp.MustCompile(pattern)}
}

// check returns an error if a result is empty, or if an exact result differs from the first one.
func (c *yearResults) check(response string, exact bool) error {
	got, err := normalizeResponse(response)
	if err != nil || !exact {
		return err
	}
	if c.ignored != nil {
		got = c.ignored.ReplaceAllString(got, "")
	}
	c.want = cmp.Or(c.want, got)
	return difference(c.want, got)
}
