package alertmanager

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func loadCommand() cli.Command {
	var i importer
	return cli.Command{
		Name: "load", Args: "[flags] FILE", Summary: "store a tenant's alertmanager.yml and its template files",
		Example: "duramenctl alertmanager load -tenant=team-a alertmanager.yml",
		Flags: func(f *flag.FlagSet) {
			i.to.RegisterFlags(f)
			f.StringVar(&i.templateDir, "template-dir", "",
				"Directory with the template files. If empty, the paths in FILE are used.")
			f.BoolVar(&i.overwrite, "overwrite", false, "Replace a different configuration.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) != 1 || args[0] == "" {
				return cli.Usagef("expected one file as argument")
			}
			i.env, i.configFile = env, args[0]
			want, err := i.readSourceConfig(ctx)
			if err != nil {
				return err
			}
			have, etag, err := i.fetchConfig(ctx, &i.to)
			if err != nil {
				return err
			}
			if have != nil && !want.equal(have) && !i.overwrite {
				return cli.CheckFailed(errors.New(
					"the tenant already has a different configuration; set -overwrite to replace it"))
			}
			if err := i.storeConfig(ctx, want, etag); err != nil {
				return err
			}
			_, err = fmt.Fprintf(env.Stdout, "stored the configuration with %d template files\n", len(want.Templates))
			return err
		},
	}
}

func testCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "test", Args: "[flags] RECEIVER", Summary: "send a test notification to a receiver",
		Example: "duramenctl alertmanager test -tenant=team-a team-chat",
		Flags:   server.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) != 1 {
				return cli.Usagef("expected one receiver name as argument")
			}
			var response struct {
				Deliveries []struct{ Integration, Error, Warning string }
			}
			path := "/api/v1/notifications/test?receiver=" + url.QueryEscape(args[0])
			if err := server.RequestJSON(ctx, path, url.Values{}, &response); err != nil {
				return err
			}
			var problem error
			if len(response.Deliveries) == 0 {
				problem = errors.New("the receiver has no integration")
			}
			for _, d := range response.Deliveries {
				fmt.Fprintf(env.Stdout, "%s: %s\n", d.Integration, cli.Printable(cmp.Or(d.Error, d.Warning, "sent")))
				if d.Error != "" {
					problem = errors.New("a notification failed")
				}
			}
			return cli.CheckFailed(problem)
		},
	}
}
