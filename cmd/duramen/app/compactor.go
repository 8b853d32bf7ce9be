package app

import (
	"cmp"
	"context"
	"math"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/backup"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// compactorRole merges blocks, and deletes what the bucket no longer needs.
type compactorRole struct {
	shared

	ingest *ingesterRole

	compactor       *compactor.Compactor
	reconciler      *reconcile.Reconciler
	tenantDeletions *tenantdeletion.Requests
}

// buildCompactor creates the compactor service. It must run after c.reconciler is built, because
// that component reports problems in the bucket to the compactor. It must also run after the
// ingester is built, if this process has one.
func (c *compactorRole) buildCompactor() (_ *service.Service, err error) {
	opts := compactor.Options{
		Dir:               filepath.Join(c.dataDir.Path(), "compactor"),
		Writer:            manifest.CompactorWriter + c.dataDir.StorageID(),
		MinFreeBytes:      compactorMinFree(c.dataDir.Path(), c.cfg.Ingester.MinFreeBytes),
		MemoryBytes:       c.memory.Bytes(memory.Compaction),
		Pressure:          c.pressure.Pressure,
		ObjectDeleteDelay: c.cfg.Manifest.DeletionDelay + time.Hour,
		RewriteDelay:      plan.DefaultRewriteDelay,
		ClockCheck:        c.clock.Check,
		Problems:          c.reconciler,
	}
	if c.ring != nil {
		opts.Ordinals = func() map[string]int { return c.ring.Ring().StorageOrdinals() }
		opts.Peers = func() []lending.Peer { return lending.Peers(c.ring.Ring(), c.instanceID) }
		opts.Conns = c.peers
	}
	if c.cfg.Bucket.Backend == backend.Filesystem {
		opts.BucketDir = cmp.Or(c.cfg.Bucket.Filesystem.Directory, c.cfg.bucketDir())
		opts.BucketMinFreeBytes = compactorMinFree(opts.BucketDir, c.cfg.Ingester.MinFreeBytes)
	}

	c.compactor, err = compactor.New(c.cfg.Compactor, opts, c.guardedBucket, c.manifests, c.limits,
		c, c.now, c.logger("compactor"), c.reg)
	if err != nil {
		return nil, err
	}
	backups := backup.NewMonitor(c.cfg.Backup, c.guardedBucket, c.now, c.reg)
	c.watch("block repairs", c.compactor.CheckRepairs)
	c.probe("backup", backup.CheckInterval, backups.Check)
	return c.compactor.Service(), nil
}

// compactorMinFree returns the number of bytes that the compactor must leave free on the volume of
// dir. minFree is the free space below which the ingester rejects writes. The result is twice that
// value, so that compaction stops first. If minFree is 0, the ingester's default applies: 2 GiB or
// 5% of the volume, whichever is larger.
func compactorMinFree(dir string, minFree uint64) int64 {
	if minFree == 0 {
		minFree = 2 << 30
		if _, size, err := fsutil.Space(dir); err == nil {
			minFree = max(minFree, uint64(size)/20)
		}
	}
	return 2 * int64(minFree) //nolint:gosec // bytes of a disk
}

func (c *compactorRole) buildReconciler() (_ *service.Service, err error) {
	opts := reconcile.Options{
		Owns: func(id string) bool {
			_, local := c.Owner(id)
			return local
		},
		Stop:                 func(id string) bool { return c.compactor == nil || c.compactor.Stop(id) },
		PurgeExternalObjects: c.purgeRules,
		ClockCheck:           c.clock.Check,
	}
	c.reconciler, err = reconcile.New(c.cfg.Manifest, opts, c.guardedBucket, c.manifests, c.now,
		c.logger("reconciler"), c.reg)
	if err != nil {
		return nil, err
	}

	notifyIngester := func() {
		if c.ingest.ingester != nil {
			c.ingest.ingester.CheckTenantDeletions()
		}
	}
	c.tenantDeletions = tenantdeletion.NewRequests(c.guardedBucket, c.manifests,
		c.cfg.Manifest.TenantDeletionGracePeriod, notifyIngester)
	return c.reconciler.Service(), nil
}

// purgeRules deletes the rules of a deleted tenant.
func (c *compactorRole) purgeRules(ctx context.Context, tenantID string) error {
	// A compactor without the querier role has no rule store, so it gets its own. Purge needs
	// neither limits nor a parser.
	rules := rulestore.New(c.guardedBucket, nil, nil, c.now, c.logger("rules"), nil)
	return rules.Purge(ctx, tenantID)
}

// compactorRoutes returns the routes of the compactor. Any compactor deletes a tenant, even if it does not own it.
func (c *compactorRole) compactorRoutes() []route {
	read, deletes := c.needs(auth.Read), c.needs(auth.Admin)
	status := handlerFunc(c.admin.ServeCompactorStatus)
	d, presence := c.tenantDeletions, c.admin.IngestersMayHold
	table := append(duringStartup(newRoute("GET", "/compactor", c.ownTenantOrAll(auth.ListTenants), status)),
		newRoute("POST", "/compactor/run", c.needs(auth.Operate), handlerFunc(c.admin.ServeCompactorRun)),
		newRoute("GET", "/compactor/delete_tenant_preview", deletes, d.PreviewHandler(presence)),
		newRoute("POST", "/compactor/undelete_tenant", deletes, d.UndeleteHandler(presence)),
	)
	for _, prefix := range []string{"/compactor", "/purger"} {
		table = append(table,
			newRoute("POST", prefix+"/delete_tenant", deletes, d.DeleteHandler(presence)),
			newRoute("GET", prefix+"/delete_tenant_status", read, d.StatusHandler()),
		)
	}
	return table
}

// Owner implements compactor.Cluster. It returns the name of the compactor that the ring assigns to
// the tenant, and whether that is this process. If the ring assigns none, every compactor considers
// itself the owner.
func (c *compactorRole) Owner(tenantID string) (name string, local bool) {
	if c.ring == nil {
		return "", true
	}
	owner, ok := c.ring.Ring().Owner(ring.RoleCompactor, tenantID)
	if !ok {
		return "", true
	}
	name = owner.ID
	if owner.HTTPAddress != "" {
		name += " at " + owner.HTTPAddress
	}
	return name, owner.ID == c.instanceID
}

// ShippedUpTo implements compactor.Cluster. It returns the time before which all ingesters have
// uploaded all their samples to the bucket. Only ingesters that may still hold samples that are not
// uploaded are considered.
func (c *compactorRole) ShippedUpTo() int64 {
	if c.ring == nil {
		if c.ingest.ingester == nil {
			return math.MinInt64
		}
		return c.ingest.ingester.ShippedUpTo()
	}
	return c.ring.Ring().ShippedUpTo()
}

// Replicas implements compactor.Cluster.
func (c *compactorRole) Replicas() int {
	if c.ring == nil {
		return 1
	}
	return c.ring.Ring().RF()
}
