package datadir

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/wallclock"
)

const (
	clockName = "clock.json"
	// clockInterval is how often RecordClock checks the clock and saves its history.
	clockInterval = time.Minute
)

// ClockHistory returns the wall clock readings that the previous run of the process saved to disk.
// They are used to detect clock jumps across restarts. If the saved file is missing or corrupt, the
// newest modification time in the tenant directories serves as the last known correct time.
func (d *Dir) ClockHistory() (h wallclock.History) {
	name := filepath.Join(d.path, clockName)
	if fsutil.ReadJSON(name, &h) == nil {
		return h
	}

	h = wallclock.History{}
	paths, _ := filepath.Glob(filepath.Join(d.path, "*/*/*")) // Glob fails only for an invalid pattern.
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.ModTime().After(h.Trusted.Wall) {
			h.Trusted.Wall = info.ModTime()
		}
	}
	h.Latest = h.Trusted
	return h
}

// RecordClock periodically checks the wall clock for skew and saves the clock's history to disk,
// for use after a restart. It runs immediately, then once a minute, and a last time when ctx is
// done.
func (d *Dir) RecordClock(ctx context.Context, clock *wallclock.Clock, now func() time.Time, log *slog.Logger) error {
	record := func() {
		_ = clock.Check(now()) // Check logs the error.
		if err := d.write(clockName, clock.History()); err != nil {
			log.Warn("failed to save the clock readings used to detect clock skew", "err", err)
		}
	}

	for range service.Ticks(ctx, service.Schedule{Interval: clockInterval, AtStart: true}) {
		record()
	}
	record()
	return ctx.Err()
}
