// Package logging creates the logger of a process from the log settings. The logger adds trace IDs
// to records, and its level can be changed at run time through LevelHandler.
package logging

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"

	"github.com/duramendb/duramen/internal/tracing"
)

const (
	formatLogfmt = "logfmt"
	formatJSON   = "json"
)

// Config is about the log on standard error.
type Config struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

// RegisterFlags registers the flags of the section and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Level, "log.level", "info",
		"Lowest level that is logged: debug, info, warn or error. POST /log-level changes it while running.")
	f.StringVar(&c.Format, "log.format", formatLogfmt, "Format of the log: logfmt or json.")
}

// Validate returns an error for each invalid setting.
func (c *Config) Validate() error {
	var errs []error
	if _, err := parseLevel(c.Level); err != nil {
		errs = append(errs, fmt.Errorf("level is %w", err))
	}
	if c.Format != formatLogfmt && c.Format != formatJSON {
		errs = append(errs, fmt.Errorf("format is %q; use %s or %s", c.Format, formatLogfmt, formatJSON))
	}
	return errors.Join(errs...)
}

// New returns a logger to w and the handle that changes its level while it is used.
func New(cfg Config, w io.Writer) (*slog.Logger, *slog.LevelVar, error) {
	level, err := parseLevel(cfg.Level)
	if err != nil {
		return nil, nil, fmt.Errorf("log.level is %w", err)
	}
	v := &slog.LevelVar{}
	v.Set(level)
	options := &slog.HandlerOptions{Level: v}
	if cfg.Format == formatJSON {
		return slog.New(traceIDs{slog.NewJSONHandler(w, options)}), v, nil
	}
	return slog.New(traceIDs{slog.NewTextHandler(w, options)}), v, nil
}

// parseLevel reads one of the four names. slog's own parser also takes "info+3", which nobody means.
func parseLevel(name string) (slog.Level, error) {
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if name == levelName(level) {
			return level, nil
		}
	}
	return 0, fmt.Errorf("%q; use debug, info, warn or error", name)
}

func levelName(level slog.Level) string { return strings.ToLower(level.String()) }

// traceIDs is a log handler that adds the ID of the trace which a record's context carries.
type traceIDs struct{ slog.Handler }

func (h traceIDs) Handle(ctx context.Context, r slog.Record) error {
	if id := tracing.Current(ctx).TraceID(); id != "" {
		r = r.Clone()
		r.AddAttrs(slog.String("trace_id", id))
	}
	return h.Handler.Handle(ctx, r)
}

func (h traceIDs) WithAttrs(attrs []slog.Attr) slog.Handler {
	return traceIDs{h.Handler.WithAttrs(attrs)}
}

func (h traceIDs) WithGroup(name string) slog.Handler { return traceIDs{h.Handler.WithGroup(name)} }

// LevelHandler shows the level, or sets it to the parameter level.
func LevelHandler(current *slog.LevelVar, log *slog.Logger) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost || r.Method == http.MethodPut {
			level, err := parseLevel(r.FormValue("level"))
			if err != nil {
				http.Error(w, fmt.Sprintf("parameter level is %v", err), http.StatusBadRequest)
				return
			}
			if old := current.Level(); old != level {
				current.Set(level)
				log.Warn("log level changed", "from", levelName(old), "to", levelName(level))
			}
		}
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprintln(w, levelName(current.Level()))
	})
}
