package app

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/exporter-toolkit/web"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/internal/buildinfo"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/yamltext"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// Execute carries out every action but Run.
func Execute(cmd *Command, stdout io.Writer) error {
	switch cmd.Action {
	case Help:
		return writeHelp(stdout)
	case Version:
		_, err := fmt.Fprintln(stdout, buildinfo.Read().Line("duramen"))
		return err
	case Print:
		return writeConfig(stdout, cmd.Config)
	default:
		return check(cmd.Config, stdout)
	}
}

// check goes one step further than Validate, which reads no disk: the files that the settings name are read.
func check(cfg Config, stdout io.Writer) error {
	// Warnings are printed only if the check passes. Otherwise the log would repeat the returned errors.
	var warnings strings.Builder
	log := slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))

	// A server starts despite an invalid rule file, so checkFiles does not cover rule files.
	ruleFiles := rulestore.CheckFiles(cfg.Ruler.RuleFiles, cfg.Querier.RuleParser(), log)
	if err := errors.Join(cfg.checkFiles(), ruleFiles, inSection("ruler", cfg.Ruler.Notify.CheckFiles())); err != nil {
		return err
	}
	limits, err := tenant.NewLimits(cfg.Limits, slog.New(slog.DiscardHandler), nil)
	if err != nil {
		return err
	}
	if err := limits.Reload(); err != nil {
		return err
	}
	_, err = fmt.Fprintln(stdout, warnings.String()+"the settings are right")
	return err
}

// writeHelp lists what may be set, and how.
func writeHelp(w io.Writer) error {
	var b strings.Builder
	b.WriteString("Duramen stores Prometheus metrics for years, for many tenants, on object storage.\n\n" +
		"Usage: duramen [flags]\n\nWithout flags it runs everything in one process, on port 9009, with its data in " +
		"./data.\nA setting may be given as a flag, as an environment variable or in a YAML file, in this order of " +
		"precedence.\n\n")
	l := newLayers()
	l.others.VisitAll(func(f *flag.Flag) { fmt.Fprintf(&b, "  -%s\n        %s\n", f.Name, f.Usage) })
	b.WriteByte('\n')
	l.flags.VisitAll(func(f *flag.Flag) { fmt.Fprintf(&b, "  -%s  (default %q)\n        %s\n", f.Name, f.DefValue, f.Usage) })
	_, err := io.WriteString(w, b.String())
	return err
}

// writeConfig writes cfg as a configuration file. Secrets are of a type that does not show itself.
func writeConfig(w io.Writer, cfg Config) error {
	doc, err := yamltext.Node(cfg)
	if err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	eachSetting(newLayers().flags, doc, "", func(_ string, f *flag.Flag, value *yaml.Node) {
		if _, ok := f.Value.(*duration.Value); ok {
			d, _ := time.ParseDuration(value.Value) // as the encoder writes it
			value.SetString(duration.Text(d))
		}
	})
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	return errors.Join(e.Encode(doc), e.Close())
}

// eachSetting calls fn for each setting below a section of a complete configuration file, with its path, flag and value.
func eachSetting(flags *flag.FlagSet, section *yaml.Node, path string, fn func(path string, f *flag.Flag, value *yaml.Node)) {
	for i := 0; i < len(section.Content); i += 2 { // keys and values alternate
		at, value := path+section.Content[i].Value, section.Content[i+1]
		if f := flags.Lookup(strings.ReplaceAll(at, "_", "-")); f != nil {
			fn(at, f, value)
		} else {
			eachSetting(flags, value, at+".", fn)
		}
	}
}

// checkFiles reads the files of TLS that the settings name, as a start does, and returns all faults: the setting,
// the file and what is wrong with it.
func (c *Config) checkFiles() error {
	errs := []error{
		c.Server.checkWebConfig(),
		inSection("server.grpc_tls", c.Server.GRPCTLS.CheckFiles()),
		inSection("grpc_client.tls", c.GRPCClient.TLS.CheckFiles()),
		inSection("tracing", c.Tracing.CheckFiles()),
	}
	if c.Bucket.Backend == backend.S3 {
		errs = append(errs, inSection("bucket.s3", c.Bucket.S3.CheckFiles()))
	}
	return errors.Join(errs...)
}

// checkWebConfig reads the file that protects the HTTP server, with the certificates that it names.
func (c *serverConfig) checkWebConfig() error {
	if err := web.Validate(c.WebConfigFile); err != nil {
		return fmt.Errorf("server.web_config_file %s: %w", c.WebConfigFile, err)
	}
	return nil
}

// apiBuildInfo is what status/buildinfo answers: clients read the version as Prometheus' to know what they may ask.
func apiBuildInfo(b buildinfo.Info) querier.BuildInfo {
	return querier.BuildInfo{
		Version: b.Prometheus, Revision: b.Revision, Branch: "duramen-" + b.Version, BuildUser: "duramen",
		BuildDate: b.Date, GoVersion: runtime.Version(),
	}
}
