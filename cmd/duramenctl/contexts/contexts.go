// Package contexts implements "duramenctl context", which manages saved connection settings. Package cli
// applies the settings to the other commands.
package contexts

import (
	"cmp"
	"context"
	"flag"
	"maps"
	"slices"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// Command returns the "context" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "context", Summary: "save the URL, tenant and token of a server",
		Long: `Commands connect with the current context, or with the context that -context selects. Flags,
DURAMENCTL_URL and DURAMENCTL_TOKEN override the current context. A saved token is sent only to
the saved URL. The contexts are stored in ~/.config/duramenctl/contexts.yaml.`,
		Example: "duramenctl context list",
		Commands: []cli.Command{
			addCommand(),
			{
				Name: "use", Args: "NAME", Summary: "select the current context",
				Example: "duramenctl context use production", Run: update(use),
			},
			{Name: "list", Summary: "list the contexts", Example: "duramenctl context list", NoArgs: true, Run: list},
			{
				Name: "delete", Args: "NAME", Summary: "delete a context and its saved token",
				Example: "duramenctl context delete staging", Run: update(remove),
			},
		},
	}
}

func addCommand() cli.Command {
	var server cli.Server
	var overwrite bool
	return cli.Command{
		Name: "add", Args: "[flags] NAME", Summary: "save a context",
		Long:    "Saves the token itself, and the paths of the other files. The first context becomes current.",
		Example: "duramenctl context add production -url=https://duramen.internal:9009 -token-file=platform.token",
		Flags: func(f *flag.FlagSet) {
			server.RegisterConnection(f, cli.DefaultURL, "Base URL of the Duramen server, without an API path.")
			f.StringVar(&server.Tenant, "tenant", "", "Default tenant ID.")
			f.BoolVar(&overwrite, "overwrite", false, "Replace a context with the same name.")
		},
		Run: update(func(all *cli.Contexts, name string) (err error) {
			if _, exists := all.ByName[name]; exists && !overwrite {
				return cli.Usagef("context %q already exists; set -overwrite to replace it", name)
			}
			if len(all.ByName) == 0 {
				all.Current = name
			}
			all.ByName[name], err = cli.NewContext(&server)
			return err
		}),
	}
}

func use(all *cli.Contexts, name string) error {
	all.Current = name
	_, err := all.Get(name)
	return err
}

func remove(all *cli.Contexts, name string) error {
	_, err := all.Get(name)
	delete(all.ByName, name)
	if all.Current == name {
		all.Current = ""
	}
	return err
}

// update returns the Run function of a command that changes the named context, and then lists all contexts.
func update(change func(all *cli.Contexts, name string) error) func(context.Context, cli.Env, []string) error {
	return func(ctx context.Context, env cli.Env, args []string) error {
		if len(args) != 1 || args[0] == "" {
			return cli.Usagef("expected one context name as argument")
		}
		if err := cli.UpdateContexts(env, func(all *cli.Contexts) error { return change(all, args[0]) }); err != nil {
			return err
		}
		return list(ctx, env, nil)
	}
}

func list(_ context.Context, env cli.Env, _ []string) error {
	all, err := cli.ReadContexts(env)
	if err != nil {
		return err
	}
	w := cli.NewText(env.Stdout)
	w.Row("CURRENT", "NAME", "URL", "TENANT", "TOKEN")
	for _, name := range slices.Sorted(maps.Keys(all.ByName)) {
		c, current, token := all.ByName[name], "", "–"
		if name == all.Current {
			current = "*"
		}
		if c.Token != "" {
			token = "saved"
		}
		w.Row(current, name, c.URL, cmp.Or(c.Tenant, "–"), token)
	}
	return w.Flush()
}
