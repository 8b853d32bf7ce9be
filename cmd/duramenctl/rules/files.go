package rules

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/rulefile"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// readGroups returns the rule groups in the named files.
func readGroups(env cli.Env, names []string) ([]rulestore.Group, error) {
	files, err := rulefile.Reader{}.Read(env.Stdin, names)
	if err != nil {
		return nil, err
	}
	return files.Groups(), cli.CheckFailed(files.CheckFound(false))
}

func checkCommand() cli.Command {
	return cli.Command{
		Name: "check", Args: "FILE...", Summary: "validate rule files locally",
		Long: `Reports every error for which "duramenctl rules load" would reject the files, with its position.
Also reports duplicate rules with the same name and labels, which would overwrite each other's
series. All files are treated as belonging to one tenant.`,
		Example: "duramenctl rules check rules/*.yml",
		Run: func(_ context.Context, env cli.Env, names []string) error {
			all, err := readGroups(env, names)
			if err != nil {
				return err
			}
			first := map[string]string{}
			var problems []error
			for _, g := range all {
				for _, r := range g.Rules {
					key := r.Record + r.Alert + rules.FromMaps(g.Labels, r.Labels).String()
					place := fmt.Sprintf("group %q in namespace %q", g.Name, g.Namespace)
					if other, duplicate := first[key]; duplicate {
						problems = append(problems,
							fmt.Errorf("duplicate rule %s: defined in %s and in %s", key, other, place))
					}
					first[key] = place
				}
			}
			_, err = fmt.Fprintf(env.Stdout, "%d groups, %d distinct rules\n", len(all), len(first))
			return cmp.Or(err, cli.CheckFailed(errors.Join(problems...)))
		},
	}
}

func importCommand() cli.Command {
	var bucket target.Flags
	var l loader
	var prefix string
	return cli.Command{
		Name:    "import",
		Args:    "-bucket=BUCKET [flags] [TENANT...]",
		Summary: "import rule groups from a Cortex or Mimir bucket",
		Long: `Reads the rule groups from the ruler_storage bucket of Cortex or Mimir and stores them on the
Duramen server for the same tenants. Existing groups with the same name are replaced. Groups that
use unsupported features are reported and skipped. The bucket is not modified.`,
		Example: "duramenctl rules import " +
			"-bucket='s3://rules/?endpoint=localhost:9000&region=us-east-1&insecure=true' -dry-run",
		Flags: func(f *flag.FlagSet) {
			bucket.RegisterBucket(f)
			l.server.RegisterDefaultURL(f)
			f.StringVar(&prefix, "prefix", "rules/", "Object name prefix of the rule groups in the bucket.")
			f.BoolVar(&l.dryRun, "dry-run", false, `Print the changes without applying them, like "rules diff".`)
		},
		Run: func(ctx context.Context, env cli.Env, tenants []string) error {
			var problems []error
			found := map[string][]rulestore.Group{}
			err := bucket.WithBucket(ctx, env, func(b *target.Bucket) error {
				return rulestore.ReadMimirGroups(ctx, b, prefix, func(id string, g rulestore.Group, err error) error {
					if len(tenants) > 0 && !slices.Contains(tenants, id) {
						return nil
					}
					if err != nil {
						problems = append(problems, fmt.Errorf("skipped: %w", err))
						return nil
					}
					found[id] = append(found[id], g)
					return nil
				})
			})
			if err == nil && len(found)+len(problems) == 0 {
				err = fmt.Errorf("no rule groups found in the bucket under the prefix %s", prefix)
			}

			for _, id := range slices.Sorted(maps.Keys(found)) {
				if err != nil {
					break
				}
				fmt.Fprintf(env.Stdout, "tenant %s:\n", id)
				l.server.Tenant = id
				if err = l.sync(ctx, env, rulefile.Files{{Groups: found[id]}}); errors.Is(err, cli.ErrCheckFailed) {
					problems, err = append(problems, fmt.Errorf("tenant %s: %w", id, err)), nil
				}
			}
			return cmp.Or(err, cli.CheckFailed(errors.Join(problems...)))
		},
	}
}
