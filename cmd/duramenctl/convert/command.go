// Package convert implements "duramenctl limits convert", which translates the limits of Mimir or Cortex into an
// overrides file. Package compat maps the names, and this package translates the values.
package convert

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings"
)

const (
	noteWithConfig = `The section "defaults" applies to all tenants, and overrides the server's limits section.
Other limits have Duramen's defaults. Flags of the old system are included only if -config is its /config page.`
	noteWithoutConfig = `Warning: without -config, the old defaults are not converted. Retention, HA deduplication,
OTLP metric names, relabeling and the rule offset can then differ for every tenant.`
)

type options struct {
	from, config string
	expandEnv    bool
}

// Command returns the "convert" command.
func Command() cli.Command {
	var o options
	return cli.Command{
		Name: "convert", Args: "-from=mimir|cortex [-config=FILE] [RUNTIME_FILE]",
		Summary: "convert the limits of Mimir or Cortex to an overrides file",
		Long: "The overrides file goes to standard output, and a report on each key to standard error.\n" +
			"The exit code is 3 if a key is unsupported or unknown. The file is valid in that case too.",
		Example: "duramenctl limits convert -from=mimir -config=mimir.yaml runtime.yaml",
		Flags: func(f *flag.FlagSet) {
			f.StringVar(&o.from, "from", "", "The old `system`: mimir or cortex. Required.")
			f.StringVar(&o.config, "config", "", "Main configuration `file` of the old system, for its default limits.")
			f.BoolVar(&o.expandEnv, settings.ExpandEnvFlag, false,
				"Expand environment variables in the file of -config.")
		},
		Run: o.run,
	}
}

func (o *options) run(_ context.Context, env cli.Env, args []string) error {
	if o.from != "mimir" && o.from != "cortex" {
		return cli.Usagef("-from must be mimir or cortex")
	}
	if len(args) > 1 || len(args) == 0 && o.config == "" {
		return cli.Usagef("expected one runtime file; the old system merges several at /runtime_config")
	}

	c := newConverter(o.from == "cortex")
	note := noteWithoutConfig
	if o.config != "" {
		note = noteWithConfig
		variables := settings.Variables{Enabled: o.expandEnv, Environ: env.Variables}
		err := c.read(o.config, func(root *yaml.Node) error { return variables.Redact(c.addConfig(root, &variables)) })
		if err != nil {
			return err
		}
	}
	for _, path := range args {
		if err := c.read(path, c.addRuntime); err != nil {
			return err
		}
	}

	file, err := c.encode()
	if err != nil {
		return err
	}
	if _, err := env.Stdout.Write(file); err != nil {
		return err
	}
	return c.report.write(env.Stderr, note)
}

// read parses a file of the old system, and passes its root to add.
func (c *converter) read(path string, add func(root *yaml.Node) error) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	parse := settings.Parse
	if c.cortex {
		parse = settings.ParseLikeCortex
	}
	root, err := parse(data)
	if err == nil {
		err = cmp.Or(settings.CheckMapping(root, "the file"), add(root))
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, settings.Summarize(err))
	}
	return nil
}
