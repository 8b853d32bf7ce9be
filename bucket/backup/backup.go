// Package backup tracks the time of a bucket's last good backup. The backup command calls Record, and a server
// watches the time with a Monitor.
package backup

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/settings/duration"
)

const (
	// key holds the duration of the backup. Its start is the time of the object minus this duration, so the clock
	// of the backup job does not matter.
	key = "~duramen/last-backup"
	// maxBytes limits a read of key.
	maxBytes = 64

	// CheckInterval is the time between two runs of Monitor.Check, which sends billed requests.
	CheckInterval = 5 * time.Minute
)

// Record notes in a bucket that a complete backup of this bucket has just succeeded. The age of the backup counts
// from its start, because it can lack later data.
func Record(ctx context.Context, bkt bucket.Bucket, elapsed time.Duration) error {
	text := elapsed.String()
	if err := bkt.Put(ctx, key, strings.NewReader(text), int64(len(text))); err != nil {
		return fmt.Errorf("record the backup in %s: %w", bkt.Name(), err)
	}
	return nil
}

// lastStart returns the start time of the last recorded backup.
func lastStart(ctx context.Context, bkt bucket.Bucket) (time.Time, error) {
	data, err := bucket.ReadConfirmed(ctx, bkt, key, maxBytes)
	if err != nil {
		return time.Time{}, err
	}
	elapsed, err := time.ParseDuration(string(data))
	if err != nil {
		return time.Time{}, fmt.Errorf("%s: %w", key, err)
	}
	o, err := bkt.Stat(ctx, key)
	return o.LastModified.Add(-elapsed), err
}

// Config holds the settings of a Monitor.
type Config struct {
	MaxAge time.Duration `yaml:"max_age"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.MaxAge, "backup.max-age", 0,
		"Maximum time since the last successful duramenctl bucket copy -record. After this time, the alert "+
			"DuramenBackupTooOld fires. 0 disables the check.")
}

// Validate checks the settings.
func (c *Config) Validate() error {
	if c.MaxAge < 0 {
		return fmt.Errorf("max_age is %s; must not be negative", duration.Text(c.MaxAge))
	}
	return nil
}

// Monitor reports the age of the last backup.
type Monitor struct {
	cfg         Config
	bkt         bucket.Bucket
	now         func() time.Time
	lastSuccess prometheus.Gauge
}

// NewMonitor returns a Monitor for a bucket.
func NewMonitor(cfg Config, bkt bucket.Bucket, now func() time.Time, reg prometheus.Registerer) *Monitor {
	return &Monitor{cfg: cfg, bkt: bkt, now: now, lastSuccess: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
		Name: "duramen_backup_last_success_timestamp_seconds",
		Help: "Unix time of the last recorded backup of the bucket, or 0 if there is none or backup.max_age is 0.",
	})}
}

// Check is a health check that warns if the last backup is too old. Before the first backup, the age of the
// bucket's identity counts, so that restarts do not postpone the warning.
func (m *Monitor) Check(ctx context.Context) error {
	if m.cfg.MaxAge == 0 {
		return nil
	}
	since, err := lastStart(ctx, m.bkt)
	if err == nil {
		m.lastSuccess.Set(float64(since.Unix()))
	} else if errors.Is(err, bucket.ErrNotFound) {
		var o bucket.Object
		o, err = m.bkt.Stat(ctx, identity.Key)
		since = o.LastModified
	}
	if err != nil {
		return health.AsWarning(fmt.Errorf("read the time of the last backup: %w", err))
	}
	if m.now().Sub(since) > m.cfg.MaxAge {
		return health.AsWarning(fmt.Errorf("no backup has succeeded since %s, and backup.max_age is %s",
			since.UTC().Format(time.RFC3339), duration.Text(m.cfg.MaxAge)))
	}
	return nil
}
