// Package cluster implements the duramenctl commands that address all members of a cluster, or a single node.
// HealthCommand reports their health, and FlushCommand uploads their samples. Both send one request to one
// server, which contacts the other members.
package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/ring"
)

// HealthCommand returns the "health" command.
func HealthCommand() cli.Command {
	var server target.Server
	var local bool
	return cli.Command{
		Name: "health", Args: "[flags]", Summary: "show the health of all members",
		Long:    "Lists the members and each problem. The exit code is 3 if there is a warning or a failure.",
		Example: "duramenctl health\nduramenctl health -local -url=http://ingester-a-0:9009",
		Flags: func(f *flag.FlagSet) {
			server.RegisterWithoutTenant(f)
			f.BoolVar(&local, "local", false, "List all health checks of the process at -url instead.")
		},
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			if local {
				return showChecks(ctx, env, &server)
			}
			return showMembers(ctx, env, &server)
		},
	}
}

func showMembers(ctx context.Context, env cli.Env, server *target.Server) error {
	var c admin.ClusterHealth
	if err := server.RequestJSON(ctx, "/api/v1/cluster", nil, &c); err != nil {
		return err
	}
	if len(c.Members) == 0 {
		return errors.New("the response lists no members; check -url")
	}
	var problem error
	if c.Level != ring.LevelOK {
		problem = fmt.Errorf("the health level is %s", c.Level)
	}
	return server.Write(env, c, func(w cli.Text) {
		w.Linef("%s: %s", c.Level, c.Summary)
		for _, reason := range c.Reasons {
			w.Linef("- %s", cli.Printable(reason))
		}
		w.Linef("")
		w.Row("MEMBER", "ZONE", "STATE", "VERSION", "MEMORY", "CHECKS")
		for _, m := range c.Members {
			memory, checks := "–", "no response: "+m.CallError
			if h := m.Health; h != nil {
				passed := slices.DeleteFunc(slices.Clone(h.Checks),
					func(r health.Result) bool { return r.State != health.OK })
				checks = fmt.Sprintf("%d of %d pass", len(passed), len(h.Checks))
				if h.MemoryLimit > 0 {
					memory = unitfmt.Bytes(h.MemoryLive) + " of " + unitfmt.Bytes(h.MemoryLimit)
				}
			}
			w.Row(memberName(m.Member), cmp.Or(m.Zone, "–"), m.State, m.Version, memory, checks)
		}
	}, problem)
}

func showChecks(ctx context.Context, env cli.Env, server *target.Server) error {
	res, err := server.Request(ctx, "/healthz", nil)
	if err != nil {
		return err
	}
	var report struct {
		Status string          `json:"status"`
		Checks []health.Result `json:"checks"`
	}
	if json.Unmarshal(res.Body, &report) != nil || len(report.Checks) == 0 { // Status 503 also has a report.
		return res.Error()
	}
	var problem error
	if report.Status != "ok" {
		problem = fmt.Errorf("the status is %s", report.Status)
	}
	return server.Write(env, report, func(w cli.Text) {
		w.Row("CHECK", "STATE", "ERROR")
		for _, c := range report.Checks {
			w.Row(c.Name, c.State, cmp.Or(cli.Printable(c.Error), "–"))
		}
	}, problem)
}

func memberName(id string) string { return cmp.Or(id, "single node") }
