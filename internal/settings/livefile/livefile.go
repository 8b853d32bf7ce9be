// Package livefile reloads a configuration file while the process runs. An invalid version of the
// file is rejected as a whole, and the last valid version stays in effect.
package livefile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings"
)

// Options describes a file and its owner.
type Options struct {
	// Path is the path of the file. If it is empty, the File does nothing.
	Path string
	// Setting is the key of the setting that holds Path. Errors start with it.
	Setting string
	// Period is the interval between reloads.
	Period time.Duration
	// Empty is the content of a valid file without entries. The error for a zero-length file
	// suggests it.
	Empty string
	// Apply parses a new version of the file and puts it into effect. If it returns an error, it
	// must have changed nothing. Calls do not overlap. Apply must not call methods of the File.
	Apply func(data []byte) error

	// Failures counts failed reloads. Hash is set to a hash of the version in effect.
	Failures prometheus.Counter
	Hash     prometheus.Gauge
}

// File is a configuration file that is reloaded periodically. It is safe for concurrent use.
type File struct {
	opts    Options
	log     *slog.Logger
	lastErr atomic.Pointer[error] // result of the last Reload; nil before the first

	reloading sync.Mutex // held only by Reload, so that a slow disk does not block Check
	loaded    []byte     // the version in effect; nil before the first load
}

// New returns a File. It does not read the file.
func New(opts Options, log *slog.Logger) *File { return &File{opts: opts, log: log} }

// Service returns a service that loads the file and then reloads it periodically. The service fails
// to start if the first load fails.
func (f *File) Service() *service.Service {
	return service.NewService(f.opts.Setting, service.Phases{
		Starting: func(context.Context) error { return f.Reload() },
		Running:  f.Run,
	})
}

// Run reloads the file periodically until ctx is done.
func (f *File) Run(ctx context.Context) error {
	if f.opts.Path == "" {
		<-ctx.Done()
		return ctx.Err()
	}
	for {
		if err := service.Wait(ctx, f.opts.Period); err != nil {
			return err
		}
		before := f.Check(ctx)
		// The same error recurs in every period, so log only new errors.
		if err := f.Reload(); err != nil && (before == nil || before.Error() != err.Error()) {
			f.log.Error("file reload failed, keeping the previous version", "err", err)
		}
	}
}

// Reload reads the file and applies it if it has changed. If Reload returns an error, the previous
// version stays in effect.
func (f *File) Reload() error {
	if f.opts.Path == "" {
		return nil
	}
	f.reloading.Lock()
	defer f.reloading.Unlock()

	err := f.load()
	if err != nil {
		f.opts.Failures.Inc()
		err = fmt.Errorf("%s %s: %w", f.opts.Setting, f.opts.Path, settings.Summarize(err))
	}
	f.lastErr.Store(&err)
	return err
}

// Check is the health check of the file. It returns the error of the last reload.
func (f *File) Check(context.Context) error {
	if err := f.lastErr.Load(); err != nil {
		return *err
	}
	return nil
}

func (f *File) load() error {
	data, err := os.ReadFile(f.opts.Path)
	if err != nil {
		return err
	}
	if f.loaded != nil && bytes.Equal(data, f.loaded) {
		return nil
	}
	// A file is empty while a program rewrites it, and on some file systems after a power failure. A script
	// that prints an unset variable leaves only a line break.
	if len(bytes.TrimSpace(data)) == 0 && len(bytes.TrimSpace(f.loaded)) > 0 {
		return errors.New("file is empty; to remove all entries, write " + f.opts.Empty + " to it")
	}

	if err := f.opts.Apply(data); err != nil {
		return err
	}
	f.loaded = append([]byte{}, data...)
	f.opts.Hash.Set(float64(xxhash.Sum64(data) >> 11)) // A float64 holds 53 bits exactly.
	return nil
}
