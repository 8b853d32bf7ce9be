// Package rules implements the "duramenctl rules" command group, which Command returns. The
// commands validate rule files, manage the rule groups on a server, import rule groups from Cortex
// and Mimir, backfill recording rules, and backtest alerting rules. They change rule groups only
// through the server's API. Package rulefile defines the accepted formats.
package rules

import (
	"cmp"
	"context"
	"flag"
	"fmt"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/rulefile"
	"github.com/duramendb/duramen/internal/settings/yamltext"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// Command returns the "rules" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "rules", Summary: "manage and backfill recording and alerting rules",
		Example: "duramenctl rules load -url=http://localhost:9009 rules.yml",
		Commands: []cli.Command{
			checkCommand(), loadCommand(), diffCommand(), listCommand(), getCommand(), deleteCommand(), importCommand(),
			backfillCommand(), previewCommand(),
		},
	}
}

func listCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name:    "list",
		Args:    "[flags]",
		Summary: "list the rule groups of a tenant",
		Example: "duramenctl rules list -tenant=team-a",
		Flags:   server.RegisterFlags,
		NoArgs:  true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			all, err := fetchGroups(ctx, &server)
			if err != nil {
				return err
			}
			w := cli.NewText(env.Stdout)
			w.Row("NAMESPACE", "GROUP", "INTERVAL", "RULES")
			for _, g := range all {
				interval := "default"
				if g.Interval != 0 {
					interval = g.Interval.String()
				}
				w.Row(g.Namespace, g.Name, interval, len(g.Rules))
			}
			return w.Flush()
		},
	}
}

func getCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "get", Args: "[flags] [NAMESPACE [GROUP]]", Summary: "print rule groups as YAML",
		Long: `Prints one YAML document per namespace, in the format of mimirtool. "duramenctl rules load"
accepts this output. To use a document as a Prometheus rule file, remove its "namespace:" line.`,
		Example: `duramenctl rules get > rules.yml
duramenctl rules get node up`,
		Flags: server.RegisterFlags,
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if len(args) > 2 {
				return cli.Usagef("expected at most a namespace and a group as arguments")
			}
			all, err := fetchGroups(ctx, &server)
			if err != nil {
				return err
			}

			type document struct {
				Namespace string
				Groups    []rulestore.Spec
			}
			var found []document
			for _, g := range all {
				if len(args) > 0 && g.Namespace != args[0] || len(args) > 1 && g.Name != args[1] {
					continue
				}
				if len(found) == 0 || found[len(found)-1].Namespace != g.Namespace {
					found = append(found, document{Namespace: g.Namespace})
				}
				last := &found[len(found)-1]
				last.Groups = append(last.Groups, g.Spec())
			}
			if len(found) == 0 {
				return fmt.Errorf("no matching rule groups found on %s", server.URL)
			}

			out := yaml.NewEncoder(env.Stdout)
			for _, d := range found {
				node, err := yamltext.Node(d)
				if err != nil {
					return err
				}
				if err := out.Encode(node); err != nil {
					return err
				}
			}
			return out.Close()
		},
	}
}

func deleteCommand() cli.Command {
	var server cli.Server
	return cli.Command{
		Name: "delete", Args: "[flags] NAMESPACE [GROUP]", Summary: "delete a rule group or a whole namespace",
		Example: "duramenctl rules delete -tenant=team-a node up",
		Flags:   server.RegisterFlags,
		Run: func(ctx context.Context, _ cli.Env, args []string) error {
			if len(args) != 1 && len(args) != 2 {
				return cli.Usagef("expected a namespace and an optional group as arguments")
			}
			return send(ctx, &server, "DELETE", "", args...)
		},
	}
}

// loader holds the flags shared by "rules load", "rules diff" and "rules import". If dryRun is set,
// it only prints the changes.
type loader struct {
	server                           cli.Server
	reader                           rulefile.Reader
	prune, pruneKubernetes, pruneAll bool
	allowEmpty, dryRun               bool
}

func (l *loader) registerFlags(f *flag.FlagSet) {
	l.server.RegisterFlags(f)
	f.BoolVar(&l.prune, "prune", false,
		"Delete rule groups on the server that are not in the given files. Only namespaces that appear in the files "+
			"are affected.")
	f.BoolVar(&l.pruneAll, "prune-all", false, "Delete the groups that are not in the files, in all namespaces.")
	f.BoolVar(&l.pruneKubernetes, "prune-kubernetes", false,
		"Delete the groups that are not in the files, in the namespaces of -kubernetes.prefix. "+
			"This removes the rules of deleted PrometheusRule objects.")
	f.BoolVar(&l.allowEmpty, "allow-empty", false,
		"Accept Kubernetes input without PrometheusRule objects. kubectl also prints an empty list after an error.")
	l.reader.RegisterFlags(f)
}

func loadCommand() cli.Command {
	var l loader
	return cli.Command{
		Name: "load", Args: "[flags] FILE...", Summary: "upload rule files, replacing groups with the same name",
		Long: `Accepts Prometheus rule files and mimirtool files with a "namespace" field. If a file does not set
a namespace, its name without directory and extension is used. If any file is invalid, no rules
are uploaded.

Also accepts PrometheusRule objects and lists of them, in YAML or JSON. Other Kubernetes objects
are skipped. The file "-" is standard input.`,
		Example: `duramenctl rules load -tenant=team-a -prune rules/*.yml`,
		Flags: func(f *flag.FlagSet) {
			l.registerFlags(f)
			f.BoolVar(&l.dryRun, "dry-run", false, `Print the changes without applying them, like "rules diff".`)
		},
		Run: l.run,
	}
}

func diffCommand() cli.Command {
	l := loader{dryRun: true}
	return cli.Command{
		Name:    "diff",
		Args:    "[flags] FILE...",
		Summary: "compare rule files with the server; exit with code 3 if they differ",
		Example: "duramenctl rules diff -tenant=team-a -prune rules/*.yml",
		Flags:   l.registerFlags,
		Run:     l.run,
	}
}

func (l *loader) run(ctx context.Context, env cli.Env, names []string) error {
	want, err := l.reader.Read(env.Stdin, names)
	if err != nil {
		return err
	}
	if l.pruneAll || l.pruneKubernetes {
		err = want.CheckComplete(l.allowEmpty)
	}
	if !l.allowEmpty {
		err = cmp.Or(err, want.CheckFound(l.pruneKubernetes))
	}
	if err != nil {
		return cli.CheckFailed(err)
	}
	return l.sync(ctx, env, want)
}

// sync updates the tenant's rule groups on the server to match the given groups. In a dry run, it
// only prints the changes.
func (l *loader) sync(ctx context.Context, env cli.Env, want rulefile.Files) error {
	have, err := fetchGroups(ctx, &l.server)
	if err != nil {
		return err
	}
	changes := planChanges(have, want.Groups(), func(namespace string) bool {
		return l.pruneAll || l.pruneKubernetes && l.reader.Owns(namespace) || l.prune && want.Defines(namespace)
	})
	if l.dryRun {
		return printChanges(env.Stdout, changes)
	}
	return apply(ctx, env.Stdout, &l.server, changes)
}
