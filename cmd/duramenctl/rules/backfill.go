package rules

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/cmd/duramenctl/backfill"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/rulefile"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// day is the maximum time range of one query and of one backfilled block. It matches the largest
// range that the compactor produces.
const day = 24 * time.Hour

// maxSteps is the maximum number of evaluations per range query. It stays below the Prometheus API
// limit of 11,000 points per series.
const maxSteps = 10_000

func backfillCommand() cli.Command {
	var bucket target.Flags
	server := cli.Server{NoDefaultContext: true} // The current context may belong to another bucket.
	var from, to string
	var wait time.Duration
	return cli.Command{
		Name: "backfill", Args: "-bucket=BUCKET -from=TIME [flags] NAMESPACE GROUP [RULE...]",
		Summary: "evaluate the recording rules of a group over a past time range",
		Long: `Evaluates the recording rules of a group at the same timestamps as a ruler would, and uploads the
results as blocks, like "duramenctl blocks upload". The rules are backfilled one at a time, so each
rule can read the results of the preceding rules. RULE arguments select rules by name.

Existing samples are kept, so it is safe to run the command again after an interruption. To
recompute a series, delete it first.

The following cannot be backfilled:
  - Rules that produce native histograms.
  - Rules that depend on their own results from the previous evaluation.`,
		Example: `duramenctl rules backfill -bucket=./data/bucket -tenant=team-a -from=-30d node up
duramenctl rules backfill -bucket=./data/bucket -from=2026-07-01 -to=2026-07-15 node up job:up:sum`,
		Flags: func(f *flag.FlagSet) {
			bucket.RegisterBucket(f)
			server.RegisterURL(f, cli.DefaultURL, "Base URL of a Duramen server that uses this bucket.")
			server.RegisterTenant(f,
				"Tenant `ID`. If empty, the server uses the only tenant of the token, or its default tenant.")
			f.StringVar(&from, "from", "", "Start `time` of the backfill, such as -30d or 2026-07-01.")
			f.StringVar(&to, "to", "-5m",
				"End `time` of the backfill (exclusive). The ruler evaluates the remaining time.")
			duration.Var(f, &wait, "wait", time.Minute,
				"Maximum time to wait for the uploaded blocks of a rule to become queryable.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) < 2 {
				return cli.Usagef("expected a namespace and a group as arguments")
			}
			if err := target.CheckWritableTenant(server.Tenant); err != nil {
				return err
			}
			begin, end, err := parsePeriod(from, to, time.Now())
			if err != nil {
				return err
			}

			return bucket.WithBucket(ctx, env, func(b *target.Bucket) error {
				if err := b.SelectTenant(ctx, &server); err != nil {
					return err
				}
				p := &backfiller{server: &server, only: args[2:]}
				if err := p.load(ctx, args[0], args[1]); err != nil {
					return err
				}
				for _, r := range p.rules { // Keep the order, because a rule may read the results of earlier rules.
					if err := p.fill(ctx, b, r, begin, end, wait); err != nil {
						return fmt.Errorf("%s: %w", r.Rules()[0].Name(), err)
					}
				}
				return cli.CheckFailed(errors.Join(p.problems...))
			})
		},
	}
}

// parsePeriod parses -from and -to and checks that the period can be backfilled.
func parsePeriod(from, to string, now time.Time) (begin, end time.Time, err error) {
	begin, err = cli.ParseTime(from, now)
	if err == nil {
		end, err = cli.ParseTime(to, now)
	}
	if err == nil && (end.After(now) || !begin.Before(end)) {
		err = errors.New("invalid time range: the start must be before the end, and the end must not be in the future")
	}
	if err != nil {
		err = cli.Usagef("-from, -to: %w", err)
	}
	return begin, end, err
}

// backfiller evaluates recording rules over past time ranges with the Prometheus rule engine. It
// fetches the results of many evaluations with one range query and passes them to the engine one
// evaluation at a time. It writes the engine's output to a local block.
type backfiller struct {
	server   *cli.Server
	sources  cli.Server     // the same server, with the tenants that the rules read
	only     []string       // names of the rules to backfill; empty means all
	rules    []*rules.Group // One group per rule, because each rule is backfilled completely before the next.
	offset   time.Duration  // query offset of the group
	problems []error        // failed evaluations, at most one per block

	results  map[int64]promql.Vector   // prefetched query results by timestamp in milliseconds
	existing map[string]map[int64]bool // timestamps of the samples that are already stored, by encoded label set
	block    *tsdb.BlockWriter
	samples  int // number of new samples in block
}

// load fetches the rule group, its evaluation interval and its query offset from the server, and
// prepares the selected recording rules.
func (p *backfiller) load(ctx context.Context, namespace, name string) error {
	all, err := fetchGroups(ctx, p.server)
	if err != nil {
		return err
	}
	g := findGroup(all, &rulestore.Group{Namespace: namespace, RuleGroup: rulefmt.RuleGroup{Name: name}})
	if g == nil {
		return fmt.Errorf("tenant %s has no rule group %q in namespace %q", p.server.Tenant, name, namespace)
	}

	p.sources = *p.server
	if len(g.SourceTenants) > 0 {
		p.sources.Tenant = strings.Join(g.Sources(), tenant.Separator)
	}

	for _, record := range p.only {
		if !slices.ContainsFunc(g.Rules, func(r rulefmt.Rule) bool { return r.Alert == "" && r.Record == record }) {
			return fmt.Errorf("the rule group has no recording rule %q", record)
		}
	}

	// The server supplies the defaults for settings that the group omits.
	var state struct {
		Groups []struct {
			Namespace, Name string
			Interval        float64 `json:"interval_seconds"`
		}
	}
	var limits struct {
		Offset int64 `json:"rule_query_offset_seconds"`
	}
	err = cmp.Or(p.server.RequestJSON(ctx, "/api/v1/rule_groups", nil, &state),
		p.server.RequestJSON(ctx, "/api/v1/user_limits", nil, &limits))
	if err != nil {
		return err
	}

	p.offset = time.Duration(limits.Offset) * time.Second
	if g.QueryOffset != nil {
		p.offset = time.Duration(*g.QueryOffset)
	}
	options := rules.GroupOptions{
		Name: name, File: ruler.File(p.server.Tenant, namespace), Limit: g.Limit, QueryOffset: &p.offset,
	}
	for _, s := range state.Groups {
		if s.Namespace == namespace && s.Name == name {
			// Rulers apply the same minimum.
			options.Interval = max(time.Second, time.Duration(s.Interval*float64(time.Second)))
		}
	}
	if options.Interval <= 0 {
		return errors.New("the ruler has not reported the evaluation interval of the rule group yet; try again")
	}

	for _, r := range g.Rules {
		if r.Alert != "" || len(p.only) > 0 && !slices.Contains(p.only, r.Record) {
			continue
		}
		expr, err := rulefile.NewParser().ParseExpr(r.Expr)
		if err != nil {
			return fmt.Errorf("%s: %w", r.Record, err)
		}
		options.Rules = []rules.Rule{rules.NewRecordingRule(r.Record, expr, rules.FromMaps(g.Labels, r.Labels))}
		options.Opts = &rules.ManagerOptions{QueryFunc: p.query, Appendable: p}
		p.rules = append(p.rules, rules.NewGroup(options))
	}
	if len(p.rules) == 0 {
		return errors.New("no matching recording rules in the group")
	}
	return p.check(len(g.SourceTenants) == 0 || slices.Contains(g.SourceTenants, p.server.Tenant))
}

// check returns an error if a rule cannot be backfilled with range queries. There are two such
// cases:
//   - The rule uses start(), end(), step() or range(), whose values differ in a range query.
//   - The rule reads its own output, or the output of a later rule in its group. That requires
//     readsOwner, which is false if the group reads only other tenants.
func (p *backfiller) check(readsOwner bool) (err error) {
	for i, r := range p.rules {
		rule := r.Rules()[0]
		reject := func(format string, args ...any) {
			err = fmt.Errorf("rule %s cannot be backfilled because it "+format+"; select the other rules by name",
				append([]any{rule.Name()}, args...)...)
		}
		for _, name := range []string{"start()", "end()", "step()", "range()"} {
			if strings.Contains(rule.Query().String(), name) {
				reject("uses %s", name)
			}
		}
		if !readsOwner {
			continue
		}
		for _, selector := range parser.ExtractSelectors(rule.Query()) {
			for _, m := range selector {
				for _, later := range p.rules[i:] {
					if name := later.Rules()[0].Name(); m.Name == model.MetricNameLabel && m.Matches(name) {
						reject("reads %s from the previous evaluation", name)
					}
				}
			}
		}
	}
	return err
}

// fill backfills rule group r for the period [begin, end). It evaluates the group at its usual
// interval, writes the results to blocks of at most one day, and uploads the blocks.
func (p *backfiller) fill(
	ctx context.Context, b *target.Bucket, r *rules.Group, begin, end time.Time, wait time.Duration,
) (err error) {
	if err := p.checkDeltas(ctx, r.Rules()[0].Query(), begin, end); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "duramenctl-rules-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	step, samples := r.Interval(), 0
	first := r.EvalTimestamp(begin.Add(p.offset - 1).UnixNano()).Add(step - p.offset)
	for first.Before(end) {
		next := first.Truncate(day).Add(day)
		if next.After(end) {
			next = end
		}
		last := first.Add(min((next.Sub(first)-1)/step, maxSteps-1) * step)
		if err := p.evaluate(ctx, dir, r, first, last); err != nil {
			return fmt.Errorf("%s: %w", first.Format(time.DateTime), err)
		}
		first = last.Add(step)
		samples += p.samples
	}

	if _, err := fmt.Fprintf(b.Env.Stdout, "%s: %d new samples\n",
		r.Rules()[0].Name(), samples); err != nil || samples == 0 {
		return err
	}
	return backfill.Upload(ctx, b, p.server, wait, dir)
}

// checkDeltas returns an error if a ruler would refuse to record expr. The server cannot recognize the queries of
// a backfill as those of a recording rule.
func (p *backfiller) checkDeltas(ctx context.Context, expr parser.Expr, begin, end time.Time) error {
	guard := delta.ForRecordingRule(expr)
	if len(guard) == 0 {
		return nil
	}
	var found struct{ Data []labels.Labels }
	err := p.sources.RequestJSON(ctx, "/prometheus/api/v1/series", url.Values{
		"match[]": guard.Selectors(), "limit": {"1"},
		"start": {begin.Format(time.RFC3339Nano)}, "end": {end.Format(time.RFC3339Nano)},
	}, &found)
	if err != nil || len(found.Data) == 0 {
		return err
	}
	return guard.Check(found.Data[0])
}

// evaluate runs all evaluations of rule group r whose output samples have timestamps between first
// and last, inclusive. It writes the samples that are not stored yet to a block in dir.
func (p *backfiller) evaluate(ctx context.Context, dir string, r *rules.Group, first, last time.Time) (err error) {
	rule := r.Rules()[0]
	seconds := func(ms int64) []string { return []string{strconv.FormatFloat(float64(ms)/1000, 'f', 3, 64)} }
	found, err := p.queryMatrix(ctx, &p.sources, "query_range", url.Values{
		"query": {rule.Query().String()}, "start": seconds(first.UnixMilli()), "end": seconds(last.UnixMilli()),
		"step": seconds(r.Interval().Milliseconds()),
	})
	if err != nil {
		return err
	}

	p.results, p.existing, p.samples = map[int64]promql.Vector{}, map[string]map[int64]bool{}, 0
	for _, s := range found {
		if len(s.Histograms) > 0 {
			return errors.New(
				"rule produces native histograms, which cannot be backfilled; select the other rules by name")
		}
		for _, v := range s.Values {
			t := int64(v.Timestamp)
			p.results[t] = append(p.results[t], promql.Sample{T: t, F: float64(v.Value), Metric: s.Metric})
		}
	}

	selector := []string{strconv.Quote(rule.Name())}
	rule.Labels().Range(func(l labels.Label) {
		selector = append(selector, strconv.Quote(l.Name)+"="+strconv.Quote(l.Value))
	})
	found, err = p.queryMatrix(ctx, p.server, "query", url.Values{
		"query": {fmt.Sprintf("{%s}[%dms]", strings.Join(selector, ","), last.Sub(first).Milliseconds()+1)},
		"time":  seconds(last.UnixMilli()),
	})
	if err != nil {
		return err
	}
	for _, s := range found {
		times := map[int64]bool{}
		for _, v := range s.Values {
			times[int64(v.Timestamp)] = true
		}
		p.existing[string(s.Metric.Bytes(nil))] = times
	}

	// The very long block range makes the writer accept samples of any age.
	if p.block, err = tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), dir, 1<<40); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.block.Close()) }()

	var evalErr error
	for at := first; !at.After(last); at = at.Add(r.Interval()) {
		if r.Eval(ctx, at.Add(p.offset)); rule.LastError() != nil { // A ruler would have failed in the same way.
			evalErr = fmt.Errorf("rule %s failed at %s: %w", rule.Name(), at.Format(time.DateTime), rule.LastError())
		}
	}
	if evalErr != nil {
		p.problems = append(p.problems, evalErr)
	}
	if p.samples > 0 {
		_, err = p.block.Flush(ctx)
	}
	return err
}

// series is one series of a matrix result in a query API response.
type series struct {
	Metric     labels.Labels
	Values     []model.SamplePair
	Histograms []model.SampleHistogramPair
}

// queryMatrix sends a query to the given query API endpoint and returns the matrix result. If samples may be
// missing, the backfill continues like a ruler, and reports the warning as a problem.
func (p *backfiller) queryMatrix(
	ctx context.Context, server *cli.Server, path string, form url.Values,
) ([]series, error) {
	var resp struct {
		Data     struct{ Result []series }
		Warnings []string
	}
	err := server.RequestJSON(ctx, "/prometheus/api/v1/"+path, form, &resp)
	for _, text := range resp.Warnings {
		known := slices.ContainsFunc(p.problems, func(problem error) bool { return problem.Error() == text })
		if incomplete.IsWarning(text) && !known {
			p.problems = append(p.problems, errors.New(text))
		}
	}
	return resp.Data.Result, err
}

// query implements rules.QueryFunc. It returns the prefetched result for the given time.
func (p *backfiller) query(_ context.Context, _ string, at time.Time) (promql.Vector, error) {
	return p.results[at.UnixMilli()], nil
}

// Appender implements storage.Appendable. The returned appender writes to the current block.
func (p *backfiller) Appender(ctx context.Context) storage.Appender {
	return &appender{p.block.Appender(ctx), p}
}

// appender appends rule results to the current block and skips samples that are already stored.
type appender struct {
	storage.Appender

	backfiller *backfiller
}

// Append implements storage.Appender. It skips the sample if the server already has it.
func (a *appender) Append(_ storage.SeriesRef, lset labels.Labels, t int64, v float64) (storage.SeriesRef, error) {
	if a.backfiller.existing[string(lset.Bytes(nil))][t] {
		return 0, nil
	}
	// Stale markers are not counted. Queries cannot show whether a marker is already stored, and
	// markers alone do not justify a block.
	if !value.IsStaleNaN(v) {
		a.backfiller.samples++
	}
	return a.Appender.Append(0, lset, t, v)
}
