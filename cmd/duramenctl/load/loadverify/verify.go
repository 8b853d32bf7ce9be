// Package loadverify checks that a server has stored the samples of a load run. It recomputes every
// sample from the plan and reads it back through the query API, remote read, or both. Verifier.Run
// checks a finished run, and SpotCheck checks part of a run that is still in progress.
//
// An acknowledged sample must be stored exactly once, with the same bits. A sample that was
// rejected or has an unknown outcome may be stored at most once. No other sample may have the run's
// label. The package never writes to the server. A failed read is returned as an error and is never
// counted as a difference.
package loadverify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
)

// Read methods for Config.Methods.
const (
	// Query reads samples with PromQL range selectors. This method does not return stale markers
	// and does not distinguish NaN values.
	Query = "query"
	// RemoteRead reads samples with the remote read API, which returns their exact bits.
	RemoteRead = "remote-read"
)

// Config controls how a Verifier reads a run back.
type Config struct {
	// Methods lists the read methods to use: Query, RemoteRead or both.
	Methods []string
	// Connections is the number of concurrent read requests.
	Connections int
	// PerQuery is the approximate number of samples per read request. It limits memory use in both
	// client and server.
	PerQuery int
	// Margin is the time before and after the run that is searched for samples that were never
	// sent.
	Margin time.Duration
}

// Validate checks the configuration.
func (c *Config) Validate() error {
	for _, method := range c.Methods {
		if method != Query && method != RemoteRead {
			return fmt.Errorf("unknown read method %q: must be %s or %s", method, Query, RemoteRead)
		}
	}
	switch {
	case len(c.Methods) == 0:
		return fmt.Errorf("no read method set: use %s, %s or both", Query, RemoteRead)
	case c.Connections < 1:
		return fmt.Errorf("connections must be at least 1, got %d", c.Connections)
	case c.PerQuery < 1:
		return fmt.Errorf("samples per query must be at least 1, got %d", c.PerQuery)
	case c.Margin < 0:
		return fmt.Errorf("margin must not be negative, got %s", c.Margin)
	}
	return nil
}

// Report holds the result of verifying a load run.
type Report struct {
	// Methods holds the sample counts for each read method.
	Methods map[string]*Tally
	// First holds the first differences found, at most a few per series, sorted by tenant, series
	// and time.
	First []Difference
	// Warnings holds the distinct warnings that the server returned.
	Warnings []string
	// Took is the time from the first request to the last response.
	Took time.Duration
}

// OK reports whether the verification found no differences.
func (r *Report) OK() bool {
	for _, t := range r.Methods {
		if !t.OK() {
			return false
		}
	}
	return true
}

// Verifier reads the samples of one load run back from a server and compares them with the plan.
type Verifier struct {
	cfg      Config
	plan     *loadplan.Plan
	outcomes Outcomes
	server   *Server
	// OnSamples is called with the number of samples checked after each read request. It is called
	// concurrently.
	OnSamples func(n int)

	mu     sync.Mutex
	report Report
}

// New validates cfg and returns a Verifier for the run that plan describes.
func New(cfg Config, plan *loadplan.Plan, outcomes Outcomes, server *Server) (*Verifier, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if plan.Config().Unnamed {
		return nil, errors.New("cannot verify an unnamed run: its series have no load_run label")
	}
	return &Verifier{cfg: cfg, plan: plan, outcomes: outcomes, server: server, OnSamples: func(int) {}}, nil
}

// Run reads back and checks the whole run. If a read fails, Run returns an error together with a
// valid report of the samples checked so far. Run must be called only once.
func (v *Verifier) Run(ctx context.Context) (*Report, error) {
	begin := time.Now()
	v.report.Methods = map[string]*Tally{}
	for _, method := range v.cfg.Methods {
		v.report.Methods[method] = &Tally{}
	}

	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(v.cfg.Connections)
	for tenant := range v.plan.Tenants() {
		group.Go(func() error { return v.verifySeriesList(ctx, tenant) })
		for w := range v.windows(tenant) {
			if ctx.Err() != nil {
				break
			}
			group.Go(func() error { return v.verifyWindow(ctx, w) })
		}
	}
	err := group.Wait()

	v.report.Took = time.Since(begin)
	slices.SortStableFunc(v.report.First, func(a, b Difference) int {
		return cmp.Or(cmp.Compare(a.Tenant, b.Tenant), cmp.Compare(a.Series, b.Series), cmp.Compare(a.T, b.T))
	})
	return &v.report, err
}

// windows yields windows that cover all pods of a tenant at all times from Margin before the run to Margin after it.
func (v *Verifier) windows(tenant int) func(yield func(window) bool) {
	cfg := v.plan.Config()
	perGroup := max(1, min(cfg.PerRequest/seriesgen.SeriesPerPod, v.cfg.PerQuery/seriesgen.SeriesPerPod))
	scrapes := max(1, v.cfg.PerQuery/(perGroup*seriesgen.SeriesPerPod))
	return func(yield func(window) bool) {
		for first := 0; first < v.plan.Pods(); first += perGroup {
			last := min(first+perGroup, v.plan.Pods())
			begin, _ := v.plan.Alive(first)
			_, end := v.plan.Alive(last - 1)
			for from := begin; ; from += scrapes {
				to := min(from+scrapes, end)
				w := window{
					tenant: tenant, firstPod: first, lastPod: last, from: from, to: to,
					mint: v.plan.Begin(from), maxt: v.plan.Begin(to) - 1,
				}
				if from == begin {
					w.mint = v.plan.Begin(0) - v.cfg.Margin.Milliseconds()
				}
				if to == end {
					w.maxt = v.plan.Begin(cfg.Scrapes) - 1 + v.cfg.Margin.Milliseconds()
				}
				if !yield(w) {
					return
				}
				if to == end {
					break
				}
			}
		}
	}
}

// verifyWindow reads one window with each configured method and adds the results to the report.
func (v *Verifier) verifyWindow(ctx context.Context, w window) error {
	gen := v.plan.Generator(w.tenant)
	cfg := v.plan.Config()
	sel := selection{tenant: cfg.Tenants[w.tenant], run: cfg.Run(), mint: w.mint, maxt: w.maxt}
	for pod := w.firstPod; pod < w.lastPod; pod++ {
		sel.pods = append(sel.pods, gen.Pod(pod*seriesgen.SeriesPerPod))
	}

	for _, method := range v.cfg.Methods {
		read := v.server.query
		if method == RemoteRead {
			read = v.server.remoteRead
		}
		var c *comparison
		var warnings []string
		err := retry(ctx, func() (err error) {
			c = newComparison(v.plan, v.outcomes, method, method == RemoteRead, w)
			warnings, err = read(ctx, sel, c.compareSeries)
			return err
		})
		if err != nil {
			return fmt.Errorf("read tenant %q, pods %d to %d, timestamps %d to %d: %w",
				sel.tenant, w.firstPod, w.lastPod-1, w.mint, w.maxt, err)
		}

		c.finish()
		v.add(method, &c.tally, c.kept, warnings)
		n := int64(0)
		for _, count := range c.tally.Expected {
			n += count
		}
		v.OnSamples(int(n))
	}
	if w.maxt >= v.plan.Begin(cfg.Scrapes) {
		gen.Forget(w.firstPod*seriesgen.SeriesPerPod, w.lastPod*seriesgen.SeriesPerPod)
	}
	return nil
}

// add merges the results of one comparison into the report.
func (v *Verifier) add(method string, t *Tally, kept []Difference, warnings []string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.report.Methods[method].add(t)
	v.report.First = append(v.report.First, kept[:min(len(kept), max(0, maxKept-len(v.report.First)))]...)
	for _, w := range warnings {
		if !slices.Contains(v.report.Warnings, w) && len(v.report.Warnings) < maxKept {
			v.report.Warnings = append(v.report.Warnings, w)
		}
	}
}

// seriesPerList is the approximate number of series per series API request. It yields about 10 MB
// of JSON.
const seriesPerList = 20_000

// verifySeriesList checks that the series API returns no unexpected series for the run. It compares
// only label sets, because verifyWindow checks the samples.
func (v *Verifier) verifySeriesList(ctx context.Context, tenant int) error {
	cfg := v.plan.Config()
	name, run, margin := cfg.Tenants[tenant], cfg.Run(), v.cfg.Margin.Milliseconds()
	mint, maxt := v.plan.Begin(0)-margin, v.plan.Begin(cfg.Scrapes)-1+margin
	for _, part := range shardMatchers(v.plan.Pods()) {
		selector := fmt.Sprintf(`{%s=%q%s}`, loadplan.RunLabel, run, part)
		var c *comparison
		var warnings []string
		err := retry(ctx, func() (err error) {
			c = newComparison(v.plan, v.outcomes, "listing", true, window{tenant: tenant})
			series, listWarnings, err := v.server.list(ctx, name, selector, mint, maxt)
			for _, metric := range series {
				c.compareListed(fromMetric(metric))
			}
			warnings = listWarnings
			return err
		})
		if err != nil {
			return fmt.Errorf("list series %s of tenant %q: %w", selector, name, err)
		}
		v.add(v.cfg.Methods[0], &c.tally, c.kept, warnings)
	}
	return nil
}

// shardMatchers returns matchers that split the series of a run by the last digits of the pod name,
// to keep each series API response small. Every possible series matches exactly one of them.
func shardMatchers(pods int) []string {
	digits, n := 0, 1
	for ; n*seriesPerList < pods*seriesgen.SeriesPerPod; n *= 10 {
		digits++
	}
	if digits == 0 {
		return []string{""}
	}
	all := []string{fmt.Sprintf(`,pod!~".*[0-9]{%d}"`, digits)}
	for i := range n {
		all = append(all, fmt.Sprintf(`,pod=~".*%0*d"`, digits, i))
	}
	return all
}

// compareListed checks one label set that the series API returned.
func (c *comparison) compareListed(lset labels.Labels) {
	c.tally.Series++
	if _, ok := c.plan.Generator(c.tenant).Find(lset); !ok {
		c.keptForSeries = 0
		c.addDifference(Unexpected, lset.String, 0, loadledger.NeverSent, "", nil)
	}
}

// Part selects the scrapes [From, To) of the pods [FirstPod, LastPod) of one tenant in a load run.
type Part struct {
	Tenant, FirstPod, LastPod, From, To int
}

func (p Part) window(plan *loadplan.Plan) window {
	return window{
		tenant: p.Tenant, firstPod: p.FirstPod, lastPod: p.LastPod, from: p.From, to: p.To,
		mint: plan.Begin(p.From), maxt: plan.Begin(p.To) - 1,
	}
}

// SpotCheck verifies part of a run with a single query and returns the differences and the server's
// warnings. The run may still be in progress. Samples acknowledged before the query must be
// present, and samples that are still NeverSent when the response arrives must be absent. If the
// HTTP status is not 200, the error matches StatusError.
func SpotCheck(
	ctx context.Context, plan *loadplan.Plan, outcomes Outcomes, server *Server, part Part,
) (differences []Difference, warnings []string, err error) {
	w := part.window(plan)
	cfg := plan.Config()
	sel := selection{tenant: cfg.Tenants[w.tenant], run: cfg.Run(), mint: w.mint, maxt: w.maxt}
	for pod := w.firstPod; pod < w.lastPod; pod++ {
		sel.pods = append(sel.pods, plan.Generator(w.tenant).Pod(pod*seriesgen.SeriesPerPod))
	}

	c := newComparison(plan, newAcknowledgedBefore(plan, outcomes, w), Query, false, w)
	if warnings, err = server.query(ctx, sel, c.compareSeries); err != nil {
		return nil, nil, err
	}
	c.finish()
	return c.kept, warnings, nil
}

// acknowledgedBefore implements Outcomes for a run in progress. It reports a request as
// acknowledged only if that was already the case when the snapshot was taken. Requests acknowledged
// later are Unknown, and all other requests have their current outcome.
type acknowledgedBefore struct {
	outcomes     Outcomes
	acknowledged map[[2]int]bool // keyed by chunk and scrape
}

func newAcknowledgedBefore(plan *loadplan.Plan, outcomes Outcomes, w window) *acknowledgedBefore {
	b := &acknowledgedBefore{outcomes: outcomes, acknowledged: map[[2]int]bool{}}
	for chunk := plan.Chunk(w.firstPod); chunk <= plan.Chunk(w.lastPod-1); chunk++ {
		for scrape := w.from; scrape < w.to; scrape++ {
			if outcomes.Outcome(w.tenant, chunk, scrape) == loadledger.Acknowledged {
				b.acknowledged[[2]int{chunk, scrape}] = true
			}
		}
	}
	return b
}

// Outcome implements Outcomes.
func (b *acknowledgedBefore) Outcome(tenant, chunk, scrape int) loadledger.Outcome {
	if b.acknowledged[[2]int{chunk, scrape}] {
		return loadledger.Acknowledged
	}
	if f := b.outcomes.Outcome(tenant, chunk, scrape); f != loadledger.Acknowledged {
		return f
	}
	return loadledger.Unknown
}
