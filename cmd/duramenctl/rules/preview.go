package rules

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/ruler/backtest"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// previewer holds the flags of "rules preview".
type previewer struct {
	server                  cli.Server
	start, end              string
	maxFirings              int
	periods, failOnWarnings bool
}

func previewCommand() cli.Command {
	var p previewer
	return cli.Command{
		Name: "preview", Args: "[flags] FILE...", Summary: "show how often alerting rules would have fired",
		Long: `Evaluates each alerting rule over the stored samples, with the interval, query offset and labels
of its group. Stores no data and sends no notification. Recording rules are not evaluated.`,
		Example: "duramenctl rules preview -tenant=team-a -start=-7d -max-firings=20 rules.yml",
		Flags: func(f *flag.FlagSet) {
			p.server.RegisterFlags(f)
			f.StringVar(&p.start, "start", "", "Time of the first evaluation. Default: 30 days before -end.")
			f.StringVar(&p.end, "end", "now", "End of the time range.")
			f.IntVar(&p.maxFirings, "max-firings", -1,
				"Exit with code 3 if a rule would have fired more often. -1 means no limit.")
			f.BoolVar(&p.failOnWarnings, "fail-on-warnings", false, "Exit with code 3 if a result has a warning.")
			f.BoolVar(&p.periods, "periods", false, "List each firing with its times and labels.")
		},
		Run: p.run,
	}
}

func (p *previewer) run(ctx context.Context, env cli.Env, names []string) error {
	span, now := url.Values{}, time.Now()
	for name, text := range map[string]string{"start": p.start, "end": p.end} {
		if text == "" {
			continue
		}
		t, err := cli.ParseTime(text, now)
		if err != nil {
			return cli.Usagef("-%s: %w", name, err)
		}
		span.Set(name, t.Format(time.RFC3339Nano))
	}
	groups, err := readGroups(env, names)
	if err != nil {
		return err
	}

	var problems []error
	previewed := 0
	for _, g := range groups {
		for _, rule := range g.Rules {
			if rule.Alert == "" {
				continue
			}
			previewed++
			name := g.Namespace + "/" + g.Name + "/" + rule.Alert
			result, err := p.request(ctx, &g, rule, maps.Clone(span))
			if err == nil {
				err = p.report(env, name, result)
			}
			if errors.Is(err, cli.ErrCheckFailed) {
				problems = append(problems, fmt.Errorf("%s: %w", name, err))
			} else if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
	}
	if previewed == 0 {
		fmt.Fprintln(env.Stderr, "warning: the files contain no alerting rules")
	}
	return errors.Join(problems...)
}

// request runs the backtest of one rule. An error that affects only this rule matches cli.ErrCheckFailed.
func (p *previewer) request(
	ctx context.Context, g *rulestore.Group, rule rulefmt.Rule, form url.Values,
) (*backtest.Result, error) {
	if len(g.SourceTenants) > 0 {
		return nil, cli.CheckFailed(errors.New("groups with source_tenants cannot be previewed"))
	}
	text, err := json.Marshal(map[string]any{
		"alert": rule.Alert, "expr": rule.Expr, "for": rule.For, "keep_firing_for": rule.KeepFiringFor,
		"labels": rules.FromMaps(g.Labels, rule.Labels),
	})
	if err != nil {
		return nil, err
	}
	form.Set("rule", string(text))
	if g.Interval != 0 {
		form.Set("interval", g.Interval.String())
	}
	if g.QueryOffset != nil {
		form.Set("query_offset", g.QueryOffset.String())
	}

	res, err := p.server.Request(ctx, "/api/v1/rule_preview", form)
	if err != nil {
		return nil, err
	}
	switch res.Status {
	case http.StatusOK:
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity:
		return nil, cli.CheckFailed(res.Error())
	default:
		return nil, res.Error()
	}
	var result backtest.Result
	if err := json.Unmarshal(res.Body, &result); err != nil {
		return nil, fmt.Errorf("unexpected response from %s (check -url): %w", p.server.URL, err)
	}
	if g.Limit > 0 {
		result.Warnings = append(result.Warnings, fmt.Sprintf("the group's limit of %d was not applied", g.Limit))
	}
	return &result, nil
}

// report prints a result, and checks it against the flags.
func (p *previewer) report(env cli.Env, name string, result *backtest.Result) error {
	if err := p.print(env.Stdout, name, result); err != nil {
		return err
	}
	for _, warning := range result.Warnings {
		fmt.Fprintf(env.Stderr, "warning: %s: %s\n", name, warning)
	}
	switch {
	case p.maxFirings >= 0 && result.Firings > p.maxFirings:
		return cli.CheckFailed(fmt.Errorf("%d firings exceed -max-firings=%d", result.Firings, p.maxFirings))
	case p.failOnWarnings && len(result.Warnings) > 0:
		return cli.CheckFailed(errors.New("the result has warnings"))
	}
	return nil
}

func (p *previewer) print(out io.Writer, name string, result *backtest.Result) error {
	w := cli.NewText(out)
	w.Linef("%s: %d firings of %d alerts in %s", name, result.Firings, len(result.Alerts),
		model.Duration(result.End.Sub(result.Start)))
	for _, receiver := range slices.Sorted(maps.Keys(result.Notifications)) {
		w.Linef("  %d notifications to %s", result.Notifications[receiver], receiver)
	}
	if !p.periods {
		return w.Flush()
	}
	for _, alert := range result.Alerts {
		for _, period := range alert.Periods {
			length := model.Duration(cmp.Or(period.ResolvedAt, result.End).Sub(period.FiredAt)).String()
			if period.ResolvedAt.IsZero() {
				length += ", still firing"
			}
			w.Row("", period.FiredAt.Format(time.RFC3339), length, alert.Labels)
		}
	}
	return w.Flush()
}
