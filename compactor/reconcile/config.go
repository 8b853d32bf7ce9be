package reconcile

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/wallclock"
)

// Config holds the settings of a Reconciler, which keeps each tenant's list of blocks consistent
// with the bucket.
type Config struct {
	ReconcileInterval         time.Duration `yaml:"reconcile_interval"`
	IdleReconcileInterval     time.Duration `yaml:"idle_reconcile_interval"`
	DeletionDelay             time.Duration `yaml:"deletion_delay"`
	BucketIndex               bool          `yaml:"bucket_index"`
	IdleBucketIndexInterval   time.Duration `yaml:"idle_bucket_index_interval"`
	TenantDeletionGracePeriod time.Duration `yaml:"tenant_deletion_grace_period"`
}

// Options holds the values and dependencies that the application provides to a Reconciler.
type Options struct {
	// Owns reports whether this process reconciles the tenant. If it is nil, this process
	// reconciles all tenants. Owns is called at the start of each scan. A tenant should have one
	// owner, but having none or two for a while is harmless.
	Owns func(tenantID string) bool
	// Stop stops this process' writes for a tenant whose deletion grace period has ended, and
	// reports whether all of them have stopped. The tenant is not purged until Stop returns true.
	// Stop may be nil if the process has no other writers.
	Stop func(tenantID string) (stopped bool)
	// PurgeExternalObjects deletes the objects of a deleted tenant that are outside its directory, such as
	// rules. It may be nil.
	PurgeExternalObjects func(ctx context.Context, tenantID string) error
	// ClockCheck is called at the start of each scan. If it detects clock skew, the scan deletes no
	// objects and forgets no removed blocks.
	ClockCheck wallclock.Check
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.ReconcileInterval, "manifest.reconcile-interval", 10*time.Minute,
		"Interval between bucket scans for an active tenant. A scan discovers new blocks, such as blocks from "+
			"Cortex, Mimir or Thanos, and deletes obsolete objects. 0 disables scans for all tenants.")
	duration.Var(f, &c.IdleReconcileInterval, "manifest.idle-reconcile-interval", 24*time.Hour,
		"Maximum interval between bucket scans for an idle tenant (one without new blocks). If 0, idle tenants are "+
			"scanned as often as active tenants. Use 0 if Cortex, Mimir or Thanos occasionally write blocks to "+
			"the bucket.")
	duration.Var(f, &c.DeletionDelay, "manifest.deletion-delay", 2*time.Hour,
		"Delay before an obsolete block, such as one replaced by compaction, is deleted from the bucket. Values "+
			"below 1h are treated as 1h. If Cortex, Mimir or Thanos read the same bucket, allow enough time for them "+
			"to notice the block's deletion mark.")
	f.BoolVar(&c.BucketIndex, "manifest.bucket-index", true,
		"Write bucket-index.json.gz for each tenant. Cortex and Mimir read this file to find a tenant's blocks.")
	duration.Var(f, &c.IdleBucketIndexInterval, "manifest.idle-bucket-index-interval", 24*time.Hour,
		"Interval between updates of the Cortex/Mimir bucket index for a tenant that has had no new blocks for a "+
			"day. 0 means 20m, as for active tenants. Use 0 if Cortex or Mimir read this bucket, because they reject "+
			"an index older than 1h.")
	duration.RetentionVar(f, &c.TenantDeletionGracePeriod, "manifest.tenant-deletion-grace-period", 24*time.Hour,
		"Grace period during which a tenant deletion can be cancelled. During this time, the tenant's writes and "+
			"queries are rejected and its data is kept. A new value does not affect deletions that are "+
			"already scheduled.")
}

// Validate checks the settings and returns all problems as one joined error.
func (c *Config) Validate() error {
	var errs []error
	if c.ReconcileInterval != 0 && c.ReconcileInterval < time.Second {
		errs = append(errs, fmt.Errorf("reconcile_interval is %v, must be at least 1s, or 0 to disable scans",
			duration.Text(c.ReconcileInterval)))
	}
	if c.DeletionDelay <= 0 {
		errs = append(errs, fmt.Errorf("deletion_delay is %v, must be positive", duration.Text(c.DeletionDelay)))
	}
	for name, d := range map[string]time.Duration{
		"idle_reconcile_interval": c.IdleReconcileInterval, "idle_bucket_index_interval": c.IdleBucketIndexInterval,
		"tenant_deletion_grace_period": c.TenantDeletionGracePeriod,
	} {
		if d < 0 {
			errs = append(errs, fmt.Errorf("%s is %v, must not be negative", name, duration.Text(d)))
		}
	}
	return errors.Join(errs...)
}
