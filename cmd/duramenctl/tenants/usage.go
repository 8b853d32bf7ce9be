package tenants

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/convert"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/compat"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
)

func listCommand() cli.Command {
	var server target.Server
	var order, find string
	return cli.Command{
		Name: "list", Args: "[flags]", Summary: "list the tenants of the cluster with their usage",
		Long:    "A tenant appears after its first write. The exit code is 3 if the list may be incomplete.",
		Example: "duramenctl tenant list -sort=growth",
		Flags: func(f *flag.FlagSet) {
			server.RegisterWithoutTenant(f)
			f.StringVar(&order, "sort", "tenant", "Sort order: "+strings.Join(usage.Orders(), ", ")+".")
			f.StringVar(&find, "find", "", "List only the tenants whose ID contains this `text`.")
		},
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			var list admin.TenantList
			params := url.Values{"sort": {order}, "find": {find}, "limit": {"10000"}}
			if err := server.RequestJSON(ctx, "/api/v1/tenants?"+params.Encode(), nil, &list); err != nil {
				return err
			}
			return server.Write(env, list, func(w cli.Text) {
				w.Row("TENANT", "STATE", "ACTIVE SERIES", "IN MEMORY", "SERIES LIMIT", "GROWTH/H", "SAMPLES/S",
					"DISCARDED/MIN", "STORED", "LAST WRITE")
				for _, t := range list.Tenants {
					w.Row(t.Tenant, state(t), t.ActiveSeries, t.Series, formatLimit(float64(t.MaxSeries)),
						fmt.Sprintf("%+.0f%%", 100*t.Growth), fmt.Sprintf("%.1f", t.SamplesPerSecond),
						t.DiscardedPerMinute, unitfmt.Bytes(t.SizeBytes), lastWrite(t))
				}
			}, omissions(list)...)
		},
	}
}

// UsageCommand returns the "usage" command.
func UsageCommand() cli.Command {
	return reportCommand("usage", "show the usage of a tenant next to its limits", showUsage)
}

// LimitsCommand returns the "limits" command group.
func LimitsCommand() cli.Command {
	show := reportCommand("limits show", "show the limits that are in effect for a tenant", showLimits)
	show.Name = "show"
	return cli.Command{
		Name: "limits", Summary: "show a tenant's limits, or convert those of Mimir or Cortex",
		Example:  "duramenctl limits -tenant=team-a",
		Commands: []cli.Command{show, convert.Command()}, Default: show.Name,
	}
}

// reportCommand returns a command that prints a report on the tenant of the connection.
func reportCommand(
	name, summary string, show func(context.Context, cli.Env, *target.Server) error,
) cli.Command {
	var server target.Server
	return cli.Command{
		Name: name, Args: "[flags]", Summary: summary, Example: "duramenctl " + name + " -tenant=team-a",
		Flags: server.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) > 0 {
				return cli.Usagef("this command takes no arguments; select a tenant with -tenant")
			}
			if err := server.ResolveTenant(ctx); err != nil {
				return err
			}
			return show(ctx, env, &server)
		},
	}
}

func showUsage(ctx context.Context, env cli.Env, server *target.Server) error {
	var list admin.TenantList
	err := server.RequestJSON(ctx, "/api/v1/tenants?tenant="+url.QueryEscape(server.Tenant), nil, &list)
	if err != nil || len(list.Tenants) != 1 {
		return cmp.Or(err, errors.New("the response does not contain the tenant; check -url"))
	}
	t := list.Tenants[0]
	return server.Write(env, t, func(w cli.Text) {
		w.Linef("tenant %s: %s, last write: %s\n", t.Tenant, state(t), lastWrite(t))
		w.Row("RESOURCE", "USAGE", "LIMIT")
		w.Row("active series", t.ActiveSeries, formatLimit(float64(t.MaxSeries)))
		w.Row("series in memory", t.Series, "–")
		w.Row("samples per second", fmt.Sprintf("%.1f", t.SamplesPerSecond), formatLimit(t.IngestionRate))
		if m := t.Memory; m != nil {
			w.Row("memory account", unitfmt.Bytes(m.Bytes), unitfmt.Bytes(m.LimitBytes))
		}
		w.Row("size in the bucket", unitfmt.Bytes(t.SizeBytes), "–")
		w.Row("queries in the last hour", t.Queries, "–")
		w.Row("query CPU in the last hour", fmt.Sprintf("%.1fs", t.QueryCPUSeconds), "–")
		w.Row("discarded samples per minute", t.DiscardedPerMinute, "–")
		w.Row("rate-limited requests per minute", t.LimitedPerMinute, "–")
		for _, r := range t.Rejections {
			w.Linef("\ndiscarded as %s, %s: %s", r.Reason, formatAge(time.UnixMilli(r.Last), time.Now()),
				cli.Printable(r.Example))
		}
	}, omissions(list)...)
}

// limitValue is a number or a list. It prints as JSON, which an overrides file accepts.
type limitValue struct{ json.RawMessage }

func (v limitValue) String() string { return string(v.RawMessage) }

func showLimits(ctx context.Context, env cli.Env, server *target.Server) error {
	var response map[string]limitValue
	if err := server.RequestJSON(ctx, "/api/v1/user_limits", nil, &response); err != nil {
		return err
	}
	limits := map[string]any{}
	for key, value := range response {
		key, isDuration := strings.CutSuffix(key, "_seconds")
		shared, _ := compat.LookupLimit(key) // The endpoint uses Mimir's names.
		key = cmp.Or(shared.Target, key)
		limits[key] = value
		if seconds, err := json.Number(value.RawMessage).Int64(); err == nil && isDuration {
			limits[key] = duration.Text(time.Duration(seconds) * time.Second)
		}
	}
	return server.Write(env, limits, func(w cli.Text) {
		w.Row("LIMIT", "VALUE")
		for _, key := range slices.Sorted(maps.Keys(limits)) {
			w.Row(key, limits[key])
		}
	})
}

// omissions returns the reasons why a tenant list may be incomplete.
func omissions(list admin.TenantList) (problems []error) {
	for _, m := range list.Missing {
		problems = append(problems, fmt.Errorf("usage may be too low: %s is unreachable: %s", m.Member, m.Reason))
	}
	if shown := len(list.Tenants); shown < list.Found {
		problems = append(problems, fmt.Errorf("only %d of %d tenants are listed; use -find", shown, list.Found))
	}
	return problems
}

func state(t *usage.Tenant) string {
	switch {
	case t.Deleting:
		return "deleting"
	case t.ActiveSeries > 0:
		return "active"
	default:
		return "idle"
	}
}

func lastWrite(t *usage.Tenant) string {
	if t.LastWrite == 0 {
		return "–"
	}
	return formatAge(time.UnixMilli(t.LastWrite), time.Now())
}

func formatLimit(limit float64) string {
	if limit == 0 {
		return "none"
	}
	return strconv.FormatFloat(limit, 'f', -1, 64)
}
