// Package compare implements "duramenctl compare", which checks that Duramen returns the same query results as
// the system that it replaces.
//
// Command reads the inputs with the packages dashboard, querylog and rulefile. Package verdict compares each query,
// and package report formats the results.
package compare

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/report"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/verdict"
	"github.com/duramendb/duramen/cmd/duramenctl/rulefile"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

const (
	// The default step is the smallest multiple of stepUnit that yields at most defaultSteps.
	stepUnit     = 15 * time.Second
	defaultSteps = 360
	// maxConsecutiveFailures ends a run against a server that is down behind a proxy.
	maxConsecutiveFailures = 10
)

// command holds the flags and the state of one run.
type command struct {
	old, new         promapi.Config
	oldType, endText string
	length, step     time.Duration
	values           map[string][]string
	htmlFile         string
	output           target.Output

	env        cli.Env
	start, end int64 // milliseconds since the Unix epoch
	checker    verdict.Checker
	report     report.Report
}

// Command returns the "compare" command.
func Command() cli.Command {
	var c command
	return cli.Command{
		Name: "compare", Args: "-old.url=URL [flags] PATH...",
		Summary: "compare the results of dashboards, rules and logged queries with another system",
		Long: `Runs each query on the old system and on Duramen, one request at a time and without caches. A PATH is
a Grafana dashboard, a rule file, a Prometheus query log, a Cortex or Mimir log, or a directory.
If results differ, the raw samples show whether the data or the evaluation is the cause.

Exits with 3 if a query differs, and with 1 if the comparison is incomplete or has read no data.`,
		Example: "duramenctl compare -old.url=https://mimir.internal/prometheus -tenant=team-a dashboards/ rules/",
		Flags:   c.registerFlags, Run: c.run,
	}
}

func (c *command) registerFlags(f *flag.FlagSet) {
	*c = command{
		old:    promapi.Config{Name: "old system", FlagPrefix: "old."},
		new:    promapi.Config{Name: "Duramen"},
		values: map[string][]string{},
	}
	const headerUsage = `File with additional HTTP headers, one "Name: value" per line.`
	c.new.Server.RegisterFlags(f)
	f.StringVar(&c.new.HeaderFile, "header-file", "", headerUsage)

	var old flag.FlagSet
	c.old.Server.RegisterConnection(&old, "", "URL before /api/v1/query, such as http://mimir/prometheus. Required.")
	old.StringVar(&c.old.Server.Tenant, "tenant", "", "Tenant ID. Default: the value of -tenant.")
	old.StringVar(&c.old.HeaderFile, "header-file", "", headerUsage)
	old.StringVar(&c.oldType, "type", "auto",
		"Query engine: auto, victoriametrics, or prometheus, which includes Cortex, Mimir and Thanos.")
	old.VisitAll(func(o *flag.Flag) { f.Var(o.Value, "old."+o.Name, "Old system: "+o.Usage) })

	duration.Var(f, &c.length, "range", 6*time.Hour, "Length of the compared time range.")
	f.StringVar(&c.endText, "end", "-10m", "End of the time range. It is rounded down to a multiple of the step.")
	duration.Var(f, &c.step, "step", 0, "Step of range queries. Default: 1/360 of the range, rounded up to 15s.")
	duration.Var(f, &c.new.Timeout, "timeout", 2*time.Minute, "Timeout of each request.")
	f.Float64Var(&c.checker.Tolerance, "tolerance", 1e-9, "Largest relative difference between equal values.")
	f.Func("var", "Dashboard variable as `name=value`. Repeat the flag for several values. '$__all' selects All.",
		func(text string) error {
			name, value, ok := strings.Cut(text, "=")
			if !ok || name == "" {
				return errors.New("must have the form name=value")
			}
			c.values[name] = append(c.values[name], value)
			return nil
		})
	f.Func("ignore-label", "Remove the label with this `name` from both results. Repeat the flag for several labels.",
		func(name string) error {
			if name == "" || strings.ContainsAny(name, ",=") {
				return errors.New("must be one label name; repeat the flag for several labels")
			}
			c.checker.IgnoredLabels = append(c.checker.IgnoredLabels, name)
			return nil
		})
	f.StringVar(&c.htmlFile, "html", "", "Write a report with graphs of the differences to this `file`.")
	c.output.RegisterFormat(f)
}

// validate checks the flags, and derives the time range.
func (c *command) validate(paths []string) error {
	c.step = cmp.Or(c.step, (c.length/defaultSteps + stepUnit - 1).Truncate(stepUnit))
	end, err := cli.ParseTime(c.endText, time.Now())
	switch {
	case c.old.Server.URL == "":
		return cli.Usagef("-old.url is required")
	case len(paths) == 0:
		return cli.Usagef("expected at least one dashboard, rule file, query log or directory as argument")
	case !slices.Contains([]string{"auto", "prometheus", "victoriametrics"}, c.oldType):
		return cli.Usagef("-old.type must be auto, prometheus or victoriametrics")
	case c.htmlFile != "" && slices.Contains(inputExtensions, filepath.Ext(c.htmlFile)):
		return cli.Usagef("-html would overwrite %s; use a name such as report.html", c.htmlFile)
	case err != nil:
		return cli.Usagef("-end: %w", err)
	case c.length <= 0 || c.new.Timeout <= 0:
		return cli.Usagef("-range and -timeout must be positive")
	case c.step <= 0 || c.step%time.Second != 0 || c.step > c.length:
		return cli.Usagef("-step is %s; it must be a whole number of seconds between 1s and -range", c.step)
	case c.length/c.step > verdict.MaxSteps:
		return cli.Usagef("-range has more than %d steps; increase -step", verdict.MaxSteps)
	case !(c.checker.Tolerance >= 0 && c.checker.Tolerance < 1):
		return cli.Usagef("-tolerance must be at least 0 and below 1")
	}

	// Query-frontends and VictoriaMetrics can move steps that are not multiples of their length.
	step := c.step.Milliseconds()
	c.end = end.UnixMilli() / step * step
	c.start = (end.Add(-c.length).UnixMilli() + step - 1) / step * step
	c.start = min(c.start, c.end-step)
	return c.new.Server.Validate()
}

func (c *command) run(ctx context.Context, env cli.Env, paths []string) error {
	if err := c.validate(paths); err != nil {
		return err
	}
	c.env = env
	c.checker.Parser = rulefile.NewParser()

	// Replace the report of an earlier run first, so that it cannot pass for the result of a killed run.
	c.report.Conclude(errors.New("the comparison has not finished"))
	if err := c.writeHTML(); err != nil {
		return err
	}
	err := c.compare(ctx, paths)
	if ctx.Err() != nil {
		err = errors.New("interrupted before all queries were compared")
	}
	if err != nil {
		c.report.Conclude(err)
		return errors.Join(err, c.writeHTML())
	}

	err = c.checkConclusive()
	c.report.Conclude(err)
	if err := errors.Join(err, c.writeHTML(), c.output.Write(env, &c.report, c.report.WriteText)); err != nil {
		return err
	}
	if n := c.report.Total.Different; n > 0 {
		return cli.CheckFailed(fmt.Errorf("%d of %d queries differ", n, len(c.report.Queries)))
	}
	return nil
}

func (c *command) compare(ctx context.Context, paths []string) error {
	if err := c.open(); err != nil {
		return err
	}
	defer c.checker.Old.Close()
	defer c.checker.New.Close()
	c.report.Start, c.report.End = time.UnixMilli(c.start).UTC(), time.UnixMilli(c.end).UTC()
	c.report.StepSeconds, c.report.Tolerance = c.step.Seconds(), c.checker.Tolerance
	c.report.Ignored = c.checker.IgnoredLabels

	inputs, err := c.readInputs(ctx, paths)
	if err != nil {
		return err
	}
	if err := c.probe(ctx); err != nil {
		return err
	}
	queries, err := c.resolve(ctx, inputs)
	if err != nil {
		return err
	}
	if err := c.checkAll(ctx, queries); err != nil {
		return err
	}
	c.warnAboutBlankDashboards(inputs)
	return c.checkTenants(ctx)
}

// checkAll adds the verdicts of the queries to the report. It sends identical queries once.
func (c *command) checkAll(ctx context.Context, queries []report.Query) (err error) {
	progress := cli.NewProgress(c.env, "compare", int64(len(queries)), "queries")
	defer progress.Done()
	known, failures := map[promapi.Query]verdict.Verdict{}, 0
	for _, q := range queries {
		request := promapi.Query{Expr: q.Expr, Start: c.start, End: c.end, Step: c.step.Milliseconds()}
		if q.Instant {
			request = promapi.Instant(q.Expr, c.end)
		}
		if q.Status == "" {
			q.Verdict = known[request]
		}
		if q.Status == "" {
			if q.Verdict, err = c.checker.Check(ctx, request); err != nil {
				return fmt.Errorf("%s, %q: %w", q.Source, q.Name, err)
			}
			known[request] = q.Verdict
			if failures++; q.Status != verdict.Failed {
				failures = 0
			}
		}
		c.report.Queries = append(c.report.Queries, q)
		if failures == maxConsecutiveFailures {
			return fmt.Errorf("%d consecutive queries failed; the last error was: %s", failures, q.Message)
		}
		progress.Add(1)
	}
	return nil
}

func (c *command) writeHTML() error {
	if c.htmlFile == "" {
		return nil
	}
	page, err := c.report.HTML()
	if err == nil {
		err = os.WriteFile(c.htmlFile, page, 0o600)
	}
	if err != nil {
		return fmt.Errorf("-html: %w", err)
	}
	return nil
}
