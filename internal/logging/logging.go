// Package logging creates the logger of a process. New builds it from Config and makes it add trace
// IDs to records. LevelHandler changes the log level at run time.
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

// Config holds the log settings. The server logs to standard error.
type Config struct {
	Level  string `yaml:"level"`
	Format string `yaml:"format"`
}

// RegisterFlags registers the logging flags with f and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Level, "log.level", "info",
		"Minimum level of log messages: debug, info, warn or error. POST /log-level changes it at run time.")
	f.StringVar(&c.Format, "log.format", formatLogfmt, "Log format: logfmt or json.")
}

// Validate returns an error for each invalid setting.
func (c *Config) Validate() error {
	var errs []error
	if _, err := parseLevel(c.Level); err != nil {
		errs = append(errs, fmt.Errorf("level is %w", err))
	}
	if c.Format != formatLogfmt && c.Format != formatJSON {
		errs = append(errs, fmt.Errorf("format is %q; must be %s or %s", c.Format, formatLogfmt, formatJSON))
	}
	return errors.Join(errs...)
}

// New returns a logger that writes to w, and the variable that controls its level.
func New(cfg Config, w io.Writer) (*slog.Logger, *slog.LevelVar, error) {
	level, err := parseLevel(cfg.Level)
	if err != nil {
		return nil, nil, fmt.Errorf("log.level is %w", err)
	}
	v := &slog.LevelVar{}
	v.Set(level)
	options := &slog.HandlerOptions{Level: v}
	if cfg.Format == formatJSON {
		return slog.New(traceIDHandler{slog.NewJSONHandler(w, options)}), v, nil
	}
	return slog.New(traceIDHandler{slog.NewTextHandler(w, options)}), v, nil
}

// parseLevel parses one of the four level names. Unlike slog.Level.UnmarshalText, it rejects
// offsets such as "info+3".
func parseLevel(name string) (slog.Level, error) {
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if name == levelName(level) {
			return level, nil
		}
	}
	return 0, fmt.Errorf("%q; must be debug, info, warn or error (the supported log levels)", name)
}

func levelName(level slog.Level) string { return strings.ToLower(level.String()) }

// traceIDHandler is a slog.Handler that adds the trace ID from the context to each record.
type traceIDHandler struct{ slog.Handler }

func (h traceIDHandler) Handle(ctx context.Context, r slog.Record) error {
	if id := tracing.Current(ctx).TraceID(); id != "" {
		r = r.Clone()
		r.AddAttrs(slog.String("trace_id", id))
	}
	return h.Handler.Handle(ctx, r)
}

func (h traceIDHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return traceIDHandler{h.Handler.WithAttrs(attrs)}
}

func (h traceIDHandler) WithGroup(name string) slog.Handler {
	return traceIDHandler{h.Handler.WithGroup(name)}
}

// LevelHandler returns a handler that responds with the current log level. A POST or PUT request
// first sets the level from the "level" parameter.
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
