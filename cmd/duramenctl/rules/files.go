package rules

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// newParser returns a PromQL parser with all optional features enabled. The server itself rejects
// the features that its configuration does not allow.
func expressions() parser.Parser {
	return parser.NewParser(parser.Options{
		EnableExperimentalFunctions: true, EnableExtendedRangeSelectors: true, EnableBinopFillModifiers: true, ExperimentalDurationExpr: true,
	})
}

// readRuleFiles parses rule files and returns their groups. It joins all validation errors into one
// error that matches cli.ErrCheckFailed.
func read(names []string) (all []rulestore.Group, _ error) {
	if len(names) == 0 {
		return nil, cli.Usagef("give at least one file")
	}
	var wrong []error
	for _, name := range names {
		content, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		groups, err := rulestore.ParseNamespaces(content, expressions())
		if err != nil { // Prefix each line of the error with the file name.
			wrong = append(wrong, errors.New(name+":"+strings.ReplaceAll(err.Error(), "\n", "\n"+name+":")))
		}
		for _, g := range groups {
			g.Namespace = cmp.Or(g.Namespace, strings.TrimSuffix(filepath.Base(name), filepath.Ext(name)))
			if find(all, &g) != nil {
				wrong = append(wrong, fmt.Errorf("%s: group %q of namespace %q is there twice", name, g.Name, g.Namespace))
			}
			all = append(all, g)
		}
	}
	return all, cli.CheckFailed(errors.Join(wrong...))
}

func checkCommand() cli.Command {
	return cli.Command{
		Name: "check", Args: "FILE...", Summary: "check rule files, without a server",
		Long: `Says where what is wrong, as load would refuse it. Two rules with the same name and labels are wrong, too: each writes over the
other's series. The files together are taken for those of one tenant.`,
		Example: "duramenctl rules check rules/*.yml",
		Run: func(_ context.Context, env cli.Env, names []string) error {
			all, err := read(names)
			if err != nil {
				return err
			}
			first := map[string]string{}
			var wrong []error
			for _, g := range all {
				for _, r := range g.Rules {
					key, place := r.Record+r.Alert+rules.FromMaps(g.Labels, r.Labels).String(), fmt.Sprintf("group %q of namespace %q", g.Name, g.Namespace)
					if other, twice := first[key]; twice {
						wrong = append(wrong, fmt.Errorf("rule %s is in %s, and again in %s", key, other, place))
					}
					first[key] = place
				}
			}
			_, err = fmt.Fprintf(env.Stdout, "%d groups, %d different rules\n", len(all), len(first))
			return cmp.Or(err, cli.CheckFailed(errors.Join(wrong...)))
		},
	}
}

func importCommand() cli.Command {
	var bucket target.Flags
	var l loading
	var prefix string
	return cli.Command{
		Name: "import", Args: "-bucket=BUCKET [flags] [TENANT...]", Summary: "take over the rules that Cortex or Mimir keeps in a bucket",
		Long: `The bucket is that of its ruler_storage, and is only read. Each tenant's groups are stored for the same tenant of the server, in the
place of those with the same names. What Duramen would not evaluate as its author expects is named and left out.`,
		Example: "duramenctl rules import -bucket='s3://rules/?endpoint=localhost:9000&region=us-east-1&insecure=true' -dry-run",
		Flags: func(f *flag.FlagSet) {
			bucket.RegisterBucket(f)
			l.server.RegisterURL(f, cli.DefaultURL, "Where Duramen listens, without a path.")
			f.StringVar(&prefix, "prefix", "rules/", "What the names of the rules' objects begin with.")
			f.BoolVar(&l.showing, "dry-run", false, "Change nothing and show what would be changed, as rules diff.")
		},
		Run: func(ctx context.Context, env cli.Env, tenants []string) error {
			var wrong []error
			found := map[string][]rulestore.Group{}
			err := bucket.WithBucket(env, func(b *target.Bucket) error {
				return rulestore.ReadMimirGroups(ctx, b, prefix, func(id string, g rulestore.Group, err error) error {
					if len(tenants) > 0 && !slices.Contains(tenants, id) {
						return nil
					}
					if err != nil {
						wrong = append(wrong, fmt.Errorf("left out: %w", err))
						return nil
					}
					found[id] = append(found[id], g)
					return nil
				})
			})
			if err == nil && len(found)+len(wrong) == 0 {
				err = fmt.Errorf("there are no rules in the bucket below %s", prefix)
			}

			for _, id := range slices.Sorted(maps.Keys(found)) {
				if err != nil {
					break
				}
				fmt.Fprintf(env.Stdout, "tenant %s:\n", id)
				l.server.Tenant = id
				if err = l.bring(ctx, env, found[id]); errors.Is(err, cli.ErrCheckFailed) {
					wrong, err = append(wrong, fmt.Errorf("tenant %s: %w", id, err)), nil
				}
			}
			return cmp.Or(err, cli.CheckFailed(errors.Join(wrong...)))
		},
	}
}
