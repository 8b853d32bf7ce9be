package app

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

// buildBucket opens the object store. Its start refuses another one than was used before, and probes what all manifests rest
// on; a store that does not honour put-if-absent is refused, unless the operator vouches for a single writer. One that does
// not answer, be it full or away, is no reason to refuse writes and queries that need no bucket: it is looked at before the
// first operation, and probed again before the first manifest is written.
func buildBucket(a *App) (_ *service.Service, err error) {
	used, err := a.bucketIdentity()
	if err != nil {
		return nil, err
	}
	cfg := a.cfg.Bucket
	address, _ := netip.ParseAddrPort(cfg.S3.Endpoint)
	if !address.Addr().IsLoopback() && !strings.HasPrefix(cfg.S3.Endpoint, "localhost") { // else its clock is ours
		cfg.S3.Date = func(date time.Time) { a.clock.Observe("the bucket", date, time.Now(), false) }
	}
	a.bucket, err = backend.New(cfg, a.cfg.bucketDir(), a.logger("bucket"), a.reg)
	if err != nil {
		return nil, err
	}
	a.onClose(a.bucket.Close)
	a.guardedBucket = identity.New(used, a.bucket, time.Now, a.logger("bucket"), a.reg)
	phases := service.Phases{Running: a.guardedBucket.Run}
	if a.listsBlocks() { // the others are ready at once
		phases.Starting = a.probeBucket
	}
	return service.NewService("bucket", phases), nil
}

// listsBlocks reports whether this process writes manifests.
func (a *App) listsBlocks() bool { return a.cfg.hasRole(roleIngester) || a.cfg.hasRole(roleCompactor) }

// probeTimeout is how long the start waits for a bucket that does not answer.
const probeTimeout = 10 * time.Second

func (a *App) probeBucket(ctx context.Context) error {
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := a.verifyBucket(probe)
	if err == nil || errors.Is(err, bucket.ErrUnconditional) || errors.Is(err, identity.ErrMismatch) || ctx.Err() != nil {
		return err
	}
	a.logger("bucket").Error("bucket unavailable, starting without it: blocks stay local until it is back",
		"bucket", a.bucket.Name(), "err", err)
	return nil
}

func (a *App) checkBucket(ctx context.Context) error {
	if err := a.bucket.Check(); err != nil {
		return err
	}
	return a.verifyBucket(ctx)
}

func (a *App) verifyBucket(ctx context.Context) error {
	err := a.guardedBucket.Verify(ctx)
	if err == nil && a.listsBlocks() {
		err = a.bucket.Probe(ctx)
	}
	return err
}

// bucketIdentity configures the check of the bucket ID. A process that keeps samples on its disk, or is alone, remembers the ID
// over restarts; any other member of a cluster learns it from the ingesters.
func (a *App) bucketIdentity() (identity.Config, error) {
	cfg := identity.Config{Create: a.listsBlocks(), Former: a.cfg.Bucket.AcceptNewIdentity, Setting: "bucket.filesystem.directory"}
	if a.cfg.Bucket.Backend == backend.S3 {
		cfg.Setting = "bucket.s3.bucket_name"
	}
	if a.cfg.clustered() {
		cfg.Cluster, cfg.Announce = a.clusterBucket, a.announceBucket
	}
	if a.cfg.clustered() && !a.listsBlocks() {
		return cfg, nil
	}
	var err error
	if cfg.Known, cfg.Used, err = a.dataDir.BucketID(a.logger("bucket")); err != nil {
		return cfg, err
	}
	cfg.Remember = a.dataDir.SetBucketID
	return cfg, nil
}

// clusterBucket returns the bucket ID announced by the ingester that registered first, and that ingester's name.
func (a *App) clusterBucket() (id, by string) {
	if a.ring == nil { // it stands further down in the table
		return "", ""
	}
	return firstIngesterBucket(a.ring.Ring(), a.instanceID)
}

// firstIngesterBucket returns the bucket ID of the ingester that registered first, among those alive that announce one. It is
// "" when that is this process. So two ingesters with different buckets agree on which is right.
func firstIngesterBucket(snapshot *ring.Ring, self string) (id, by string) {
	var first ring.Member
	for _, m := range snapshot.Members(ring.RoleIngester) {
		if m.ID != self && m.BucketID == "" {
			continue
		}
		if first.ID == "" || m.Registered < first.Registered || m.Registered == first.Registered && m.ID < first.ID {
			first = m
		}
	}
	if first.ID == self {
		return "", ""
	}
	return first.BucketID, "ingester " + first.ID
}

// announceBucket tells the other members which bucket is used here.
func (a *App) announceBucket(id string) {
	if a.ring == nil {
		return
	}
	if self := a.ring.Self(); self.ID != "" && self.BucketID != id {
		a.ring.Update(func(m *ring.Member) { m.BucketID = id })
	}
}

// newClusterID returns the identity for a cluster that begins: that of the bucket, which its first ingesters share.
func (a *App) newClusterID(ctx context.Context) (string, error) {
	if err := a.guardedBucket.Verify(ctx); err != nil {
		return "", err
	}
	id, err := a.guardedBucket.State()
	if id == "" && err == nil {
		err = errors.New("it has none yet")
	}
	return id, err
}
