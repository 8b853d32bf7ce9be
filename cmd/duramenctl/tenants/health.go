package tenants

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"time"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

func healthCommand() cli.Command {
	var server target.Server
	return cli.Command{
		Name: "health", Args: "[flags] [TENANT]", Summary: "show whether a tenant's data arrives and its rules work",
		Long:    "The exit code is 3 if the tenant has a current problem, or if the report may be incomplete.",
		Example: "duramenctl tenant health team-a",
		Flags:   server.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			id, err := target.ParseOptionalTenantArg(args)
			if err != nil {
				return err
			}
			server.Tenant = cmp.Or(id, server.Tenant)
			if err := server.ResolveTenant(ctx); err != nil {
				return err
			}
			var h admin.DataHealth
			err = server.RequestJSON(ctx, "/api/v1/data_health?tenant="+url.QueryEscape(server.Tenant), nil, &h)
			if err != nil {
				return err
			}

			var problems []error
			if h.Status == admin.StatusProblems {
				problems = append(problems, fmt.Errorf("tenant %s has problems", h.ID))
			}
			if h.Paused {
				problems = append(problems,
					errors.New("silence and lag are not measured, because Duramen has or recently had a fault"))
			}
			if h.Merged {
				problems = append(problems, errors.New("the tenant has too many clients, so the silence of a single "+
					"one may raise no alert; monitor them with absent()"))
			}
			for _, m := range h.Missing {
				problems = append(problems, fmt.Errorf("the report lacks %s: %s", m.Member, m.Reason))
			}
			return server.Write(env, h, func(w cli.Text) { writeHealth(w, &h) }, problems...)
		},
	}
}

func writeHealth(w cli.Text, h *admin.DataHealth) {
	seconds := func(n int) string { return (time.Duration(n) * time.Second).String() }
	text := func(s string) string { return cmp.Or(cli.Printable(s), "–") }
	header := func(rows int, cells ...any) {
		if rows > 0 {
			w.Linef("")
			w.Row(cells...)
		}
	}
	w.Linef("tenant %s: %s", h.ID, h.Status)
	for _, a := range h.Alerts {
		if a.Recovering {
			a.State = "recovering"
		}
		w.Linef("\n%s (%s): %s\n  %s", a.Name, a.State, text(a.Summary), text(a.RunbookURL))
	}

	header(len(h.Clients), "CREDENTIAL", "CLUSTER", "STATE", "CONTINUOUS", "SILENT FOR", "LAG", "SAMPLES/MIN")
	for _, c := range h.Clients {
		w.Row(text(c.Credential), text(c.Cluster), c.State, c.Continuous, seconds(c.SilentSeconds),
			seconds(c.LagSeconds), c.SamplesPerMinute)
	}
	header(len(h.Rejections), "REJECTED AS", "CREDENTIAL", "REQUESTS/MIN", "LAST", "EXAMPLE")
	for _, r := range h.Rejections {
		w.Row(r.Reason, text(r.Credential), r.Requests, seconds(r.Age)+" ago", text(r.Example))
	}
	header(len(h.Problems), "PROBLEM", "REASON", "VALUE", "EXAMPLE")
	for _, p := range h.Problems {
		w.Row(p.Kind, text(p.Reason), p.Value, text(p.Example))
	}
	for _, e := range h.ExpiringTokens {
		w.Linef("\nA token of %s expires in %s.", e.Credential, duration.Text(time.Duration(e.Seconds)*time.Second))
	}
	if u := h.Usage; u != nil {
		header(1, "RESOURCE", "USAGE", "LIMIT")
		w.Row("active series", u.ActiveSeries, formatLimit(float64(u.MaxSeries)))
		w.Row("samples per second", fmt.Sprintf("%.1f", u.SamplesPerSecond), formatLimit(u.IngestionRate))
	}
}
