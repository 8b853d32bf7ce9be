package reconcile

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/wallclock"
)

// Config configures the Reconciler. The function fields are set by the application, not by the
// operator.
type Config struct {
	// Owns reports whether this process reconciles the tenant. If it is nil, this process
	// reconciles all tenants. Owns is called at the start of each scan. A tenant should have one
	// owner, but having none or two for a while is harmless.
	Owns func(tenantID string) bool `yaml:"-"`
	// Stop stops this process' writes for a tenant whose deletion grace period has ended, and
	// reports whether all of them have stopped. The tenant is not purged until Stop returns true.
	// Stop may be nil if the process has no other writers.
	Stop func(tenantID string) (stopped bool) `yaml:"-"`
	// PurgeOthers deletes the objects of a deleted tenant that are outside its directory, such as
	// rules. It may be nil.
	PurgeOthers func(ctx context.Context, tenantID string) error `yaml:"-"`
	// ClockCheck is called at the start of each scan. If it detects clock skew, the scan deletes no
	// objects and forgets no removed blocks.
	ClockCheck wallclock.Check `yaml:"-"`

	ReconcileInterval       time.Duration `yaml:"reconcile_interval"`
	IdleReconcileInterval   time.Duration `yaml:"idle_reconcile_interval"`
	DeleteDelay             time.Duration `yaml:"delete_delay"`
	BucketIndex             bool          `yaml:"bucket_index"`
	IdleBucketIndexInterval time.Duration `yaml:"idle_bucket_index_interval"`
	TenantDeletionGrace     time.Duration `yaml:"tenant_deletion_grace"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	duration.Var(f, &c.ReconcileInterval, "manifest.reconcile-interval", 10*time.Minute,
		"How often the folder in the bucket is listed and compared with its manifest of each tenant to which blocks were added "+
			"lately: blocks whose announcement was lost and blocks of Cortex, Mimir and Thanos are taken in, objects that nobody "+
			"needs any more are deleted. 0 means never, for all tenants.")
	duration.Var(f, &c.IdleReconcileInterval, "manifest.idle-reconcile-interval", 24*time.Hour,
		"How often the same is done at least for a tenant to which nothing is added. The pauses grow up to this, a twelfth of "+
			"the time since the last block each. Set it to 0, which means as above, when Cortex, Mimir or Thanos write blocks now "+
			"and then; each listing is a request or more.")
	duration.Var(f, &c.DeleteDelay, "manifest.delete-delay", 2*time.Hour,
		"How long the objects of a block stay after it left the manifest; an hour at least, whatever is set. Raise it above "+
			"the time after which readers of Cortex, Mimir or Thanos on the same bucket look for deletion marks.")
	f.BoolVar(&c.BucketIndex, "manifest.bucket-index", true,
		"Keep bucket-index.json.gz current in each tenant's folder, from which Cortex and Mimir learn what blocks there are.")
	duration.Var(f, &c.IdleBucketIndexInterval, "manifest.idle-bucket-index-interval", 24*time.Hour,
		"How old bucket-index.json.gz may become of a tenant to which nothing was added for a day; others' is written every 20m. "+
			"Queriers of Cortex and Mimir refuse one that is older than an hour: set it to 0 while they read this bucket, which means as "+
			"for others and costs 72 requests a day for each tenant.")
	duration.Var(f, &c.TenantDeletionGrace, "manifest.tenant-deletion-grace", 24*time.Hour,
		"How long the request to delete a tenant can be taken back. Writes and queries of the tenant are refused meanwhile, and "+
			"everything of it is kept. A change concerns requests from then on, and marks of peers that are found from then on.")
}

// Validate checks the settings and returns all problems as one joined error.
func (c *Config) Validate() error {
	var errs []error
	if c.ReconcileInterval != 0 && c.ReconcileInterval < time.Second {
		errs = append(errs, fmt.Errorf("reconcile_interval is %v; use at least 1s, or 0 for never", duration.Text(c.ReconcileInterval)))
	}
	if c.DeleteDelay <= 0 {
		errs = append(errs, fmt.Errorf("delete_delay is %v; use a positive duration such as 2h", duration.Text(c.DeleteDelay)))
	}
	for name, d := range map[string]time.Duration{
		"idle_reconcile_interval": c.IdleReconcileInterval, "idle_bucket_index_interval": c.IdleBucketIndexInterval,
		"tenant_deletion_grace": c.TenantDeletionGrace,
	} {
		if d < 0 {
			errs = append(errs, fmt.Errorf("%s is %v; use a duration such as 24h, or 0", name, duration.Text(d)))
		}
	}
	return errors.Join(errs...)
}
