// Package upgrade implements the "duramenctl upgrade" commands, which Command returns. They show the
// progress of an upgrade, through the HTTP API of a server.
package upgrade

import (
	"context"
	"flag"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/version"
)

// Command returns the "upgrade" command.
func Command() cli.Command {
	var server cli.Server
	var level string
	registerServer := func(f *flag.FlagSet) {
		server.RegisterURL(f, cli.DefaultURL, "Base URL of a Duramen server that uses the bucket, such as a querier.")
	}
	status := cli.Command{
		Name: "status", Args: "[flags]", Summary: "show the versions of the instances and the format level",
		Example: "duramenctl upgrade status", Flags: registerServer,
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			return request(ctx, env, &server, "/api/v1/upgrade", nil)
		},
	}
	finalize := cli.Command{
		Name: "finalize", Args: "-confirm-level=LEVEL [flags]", Summary: "check that the bucket has a format level",
		Example: "duramenctl upgrade finalize -confirm-level=" + strconv.Itoa(version.FormatLevel),
		Flags: func(f *flag.FlagSet) {
			registerServer(f)
			f.StringVar(&level, "confirm-level", "", `Supported format level, as shown by "duramenctl upgrade status".`)
		},
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			if level == "" {
				return cli.Usagef("-confirm-level is required")
			}
			return request(ctx, env, &server, "/api/v1/upgrade/finalize", url.Values{"level": {level}})
		},
	}
	return cli.Command{
		Name: "upgrade", Summary: "show the progress of an upgrade",
		Example: status.Example, Commands: []cli.Command{status, finalize},
	}
}

// request sends a request to an endpoint that returns the upgrade status, and prints that status.
func request(ctx context.Context, env cli.Env, server *cli.Server, path string, form url.Values) error {
	var s admin.UpgradeStatus
	if err := server.RequestJSON(ctx, path, form, &s); err != nil {
		return err
	}

	return new(target.Output).Write(env, s, func(w cli.Text) {
		for _, v := range slices.Sorted(maps.Keys(s.Versions)) {
			w.Row("version "+v, strings.Join(s.Versions[v], ", "))
		}
		w.Row("finalized level", s.FinalizedLevel)
		w.Row("supported level", s.SupportedLevel)
	})
}
