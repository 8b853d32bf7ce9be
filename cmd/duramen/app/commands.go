package app

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"strings"

	"github.com/prometheus/exporter-toolkit/web"

	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/internal/buildinfo"
	"github.com/duramendb/duramen/internal/settings"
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
	if err := errors.Join(cfg.checkFiles(), ruleFiles, settings.InSection("ruler", cfg.Ruler.Notify.CheckFiles())); err != nil {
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
	l.Commands.VisitAll(func(f *flag.Flag) { fmt.Fprintf(&b, "  -%s\n        %s\n", f.Name, f.Usage) })
	b.WriteByte('\n')
	l.Settings.VisitAll(func(f *flag.Flag) { fmt.Fprintf(&b, "  -%s  (default %q)\n        %s\n", f.Name, f.DefValue, f.Usage) })
	_, err := io.WriteString(w, b.String())
	return err
}

// checkFiles reads the files of TLS that the settings name, as a start does, and returns all faults: the setting,
// the file and what is wrong with it.
func (c *Config) checkFiles() error {
	errs := []error{
		c.Server.checkWebConfig(),
		settings.InSection("server.grpc_tls", c.Server.GRPCTLS.CheckFiles()),
		settings.InSection("grpc_client.tls", c.GRPCClient.TLS.CheckFiles()),
		settings.InSection("tracing", c.Tracing.CheckFiles()),
	}
	if c.Bucket.Backend == backend.S3 {
		errs = append(errs, settings.InSection("bucket.s3", c.Bucket.S3.CheckFiles()))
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

// writeConfig writes cfg as a configuration file, with secrets masked.
func writeConfig(w io.Writer, cfg Config) error {
	return settings.WriteYAML(w, newLayers().Settings, cfg)
}
