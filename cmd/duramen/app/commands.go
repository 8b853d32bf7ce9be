package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

// Execute handles a command line that does not start the server. It prints the help, the version or
// the configuration to stdout, or checks the configuration. It must not be called if cmd.Action is
// Run.
func Execute(cmd *Command, stdout io.Writer) error {
	switch cmd.Action {
	case Help:
		return writeHelp(stdout)
	case Version:
		_, err := fmt.Fprintln(stdout, version.Read().Line("duramen"))
		return err
	case Print:
		return writeConfig(stdout, cmd.Config)
	default:
		return checkConfig(cmd.Config, stdout)
	}
}

// checkConfig implements -config.check. Unlike Config.Validate, it also reads the files that the
// configuration refers to.
func checkConfig(cfg Config, stdout io.Writer) error {
	// Warnings are printed only if the check passes. Otherwise the log would repeat the returned errors.
	var warnings strings.Builder
	log := slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))

	cfg.memoryPlan().Log(log)

	// A server starts despite an invalid rule file, so checkFiles does not cover rule files.
	ruleFiles := rulestore.CheckFiles(cfg.Ruler.RuleFiles, cfg.Querier.RuleParser(), log)
	notifyFiles := settings.InSection("ruler",
		errors.Join(cfg.Ruler.Notify.CheckFiles(), cfg.Ruler.Alertmanager.CheckFiles()))
	if err := errors.Join(cfg.checkFiles(), ruleFiles, notifyFiles); err != nil {
		return err
	}

	if _, err := cfg.selectCredentials(); err != nil {
		return err
	}

	if _, err := cfg.checkCertificates(time.Now()); health.StateOf(err) == health.Warning {
		log.Warn("a TLS certificate expires soon", "err", err)
	} else if err != nil {
		return err
	}

	limits, err := tenant.NewLiveLimits(cfg.Limits, log, nil)
	if err != nil {
		return err
	}
	guard := auth.NewGuard(cfg.Auth, auth.Options{}, slog.New(slog.DiscardHandler), nil)
	if err := errors.Join(limits.Reload(), guard.Reload(), guard.CheckIssuerFiles(context.Background())); err != nil {
		return err
	}

	_, err = fmt.Fprintln(stdout, warnings.String()+"configuration is valid")
	return err
}

// checkFiles loads the TLS and web configuration files, as startup does. It returns one error for
// each invalid file, with the name of the setting.
func (c *Config) checkFiles() error {
	errs := []error{
		httpserver.CheckWebConfig(c.Server.WebConfigFile, c.Auth.Enabled()),
		settings.InSection("server.grpc_tls", c.Server.GRPCTLS.CheckFiles()),
		settings.InSection("grpc_client.tls", c.GRPCClient.TLS.CheckFiles()),
		settings.InSection("tracing", c.Tracing.CheckFiles()),
	}
	if c.Bucket.Backend == backend.S3 {
		errs = append(errs, settings.InSection("bucket.s3", c.Bucket.S3.CheckFiles()))
	}
	return errors.Join(errs...)
}

// apiBuildInfo returns the response of /api/v1/status/buildinfo. Its version is that of the
// embedded Prometheus, because clients use the version to detect API features.
func apiBuildInfo(b version.Info) querier.BuildInfo {
	return querier.BuildInfo{
		Version:   b.Prometheus,
		Revision:  b.Revision,
		Branch:    "duramen-" + b.Version,
		BuildUser: "duramen",
		BuildDate: b.Date,
		GoVersion: runtime.Version(),
	}
}

// writeConfig writes cfg as a configuration file, with secrets masked.
func writeConfig(w io.Writer, cfg Config) error {
	return settings.WriteYAML(w, newLayers().Settings, cfg)
}
