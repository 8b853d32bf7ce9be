package app

import (
	"cmp"
	"math"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/chunkstore/backup"
	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

// buildCompactor creates the compactor service. It must run after a.reconciler is built, because
// that component reports problems in the bucket to the compactor. It must also run after the
// ingester is built, if this process has one.
func buildCompactor(a *App) (_ *service.Service, err error) {
	opts := compactor.Options{
		Dir:               filepath.Join(a.dataDir.Path(), "compactor"),
		Writer:            manifest.CompactorWriter + a.dataDir.StorageID(),
		MinFreeBytes:      compactorMinFree(a.dataDir.Path(), a.cfg.Ingester.MinFreeBytes),
		MemoryBytes:       a.memory.Bytes(memory.Compaction),
		Pressure:          a.pressure.Pressure,
		ObjectDeleteDelay: a.cfg.Manifest.DeletionDelay + time.Hour,
		RewriteDelay:      plan.DefaultRewriteDelay,
		ClockCheck:        a.clock.Check,
		Problems:          a.reconciler,
	}
	if a.ring != nil {
		opts.Ordinals = func() map[string]int { return a.ring.Ring().StorageOrdinals() }
		opts.Peers = func() []lending.Peer { return lending.Peers(a.ring.Ring(), a.instanceID) }
		opts.Conns = a.peers
	}
	if a.cfg.Bucket.Backend == backend.Filesystem {
		opts.BucketDir = cmp.Or(a.cfg.Bucket.Filesystem.Directory, a.cfg.bucketDir())
		opts.BucketMinFreeBytes = compactorMinFree(opts.BucketDir, a.cfg.Ingester.MinFreeBytes)
	}

	a.compactor, err = compactor.New(a.cfg.Compactor, opts, a.guardedBucket, a.manifests, a.limits,
		compactorCluster{a}, a.now, a.logger("compactor"), a.reg)
	if err != nil {
		return nil, err
	}
	a.backups = backup.NewMonitor(a.cfg.Backup, a.guardedBucket, a.now, a.reg)
	a.watch("block repairs", a.compactor.CheckRepairs)
	a.probe("backup", backup.CheckInterval, a.backups.Check)
	return a.compactor.Service(), nil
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

// compactorCluster implements compactor.Cluster. It uses the ring in a cluster, and the local
// ingester on a single node.
type compactorCluster struct{ a *App }

// Owner implements compactor.Cluster. It returns the name of the compactor that the ring assigns to
// the tenant, and whether that is this process. If the ring assigns none, every compactor considers
// itself the owner.
func (c compactorCluster) Owner(tenantID string) (name string, local bool) {
	if c.a.ring == nil {
		return "", true
	}
	owner, ok := c.a.ring.Ring().Owner(ring.RoleCompactor, tenantID)
	if !ok {
		return "", true
	}
	name = owner.ID
	if owner.HTTPAddress != "" {
		name += " at " + owner.HTTPAddress
	}
	return name, owner.ID == c.a.instanceID
}

// ShippedUpTo implements compactor.Cluster. It returns the time before which all ingesters have
// uploaded all their samples to the bucket. Only ingesters that may still hold samples that are not
// uploaded are considered.
func (c compactorCluster) ShippedUpTo() int64 {
	if c.a.ring == nil {
		if c.a.ingester == nil {
			return math.MinInt64
		}
		return c.a.ingester.ShippedUpTo()
	}
	return c.a.ring.Ring().ShippedUpTo()
}

// Replicas implements compactor.Cluster.
func (c compactorCluster) Replicas() int {
	if c.a.ring == nil {
		return 1
	}
	return c.a.ring.Ring().RF()
}
