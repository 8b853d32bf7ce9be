package rules

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

// activeAlert is an alert in the response of the Prometheus API.
type activeAlert struct {
	Labels      model.LabelSet    `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	State       string            `json:"state"`
	ActiveAt    time.Time         `json:"activeAt"`
	Value       string            `json:"value"`
}

// AlertsCommand returns the "alerts" command.
func AlertsCommand() cli.Command {
	var server target.Server
	var failFiring bool
	return cli.Command{
		Name: "alerts", Args: "[flags]", Summary: "list the firing and pending alerts of a tenant",
		Long:    "The tenant duramen has the built-in alerts. The exit code is 3 if the list may be incomplete.",
		Example: "duramenctl alerts -tenant=duramen",
		Flags: func(f *flag.FlagSet) {
			server.RegisterFlags(f)
			f.BoolVar(&failFiring, "fail-firing", false, "Exit with code 3 if an alert is firing.")
		},
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			var response struct {
				Data     struct{ Alerts []activeAlert }
				Warnings []string
			}
			if err := server.RequestJSON(ctx, "/prometheus/api/v1/alerts", nil, &response); err != nil {
				return err
			}
			alerts := response.Data.Alerts
			slices.SortFunc(alerts, func(a, b activeAlert) int {
				return cmp.Or(cmp.Compare(a.State, b.State), cmp.Compare(a.Labels.String(), b.Labels.String()))
			})
			var problems []error
			for _, warning := range response.Warnings {
				problems = append(problems, fmt.Errorf("the list may be incomplete: %s", cli.Printable(warning)))
			}
			if failFiring && slices.ContainsFunc(alerts, func(a activeAlert) bool { return a.State == "firing" }) {
				problems = append(problems, errors.New("alerts are firing"))
			}
			return server.Write(env, map[string]any{"alerts": alerts}, func(w cli.Text) { printAlerts(w, alerts) },
				problems...)
		},
	}
}

func printAlerts(w cli.Text, alerts []activeAlert) {
	w.Row("ALERT", "STATE", "ACTIVE SINCE (UTC)", "LABELS", "SUMMARY")
	for _, a := range alerts {
		others := a.Labels.Clone()
		delete(others, model.AlertNameLabel)
		w.Row(cli.Printable(string(a.Labels[model.AlertNameLabel])), a.State, target.FormatTime(a.ActiveAt.UnixMilli()),
			cli.Printable(others.String()), cli.Printable(a.Annotations["summary"]))
	}
}
