package app

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// objectStore is the connection to the bucket.
type objectStore struct {
	*processCore

	// clusterBucket returns the bucket ID that the cluster uses, or "", and a description of its source.
	clusterBucket func() (id, by string)

	bucket        *backend.Store
	guardedBucket *identity.Guard // the bucket with an identity check; all components must use this one
	manifests     *manifest.Owner
	bucketLatency bucket.LatencyCheck
}

// buildBucket opens the object storage bucket. An ingester or compactor refuses to start if the
// bucket:
//   - is not the one that was used before,
//   - was upgraded by a newer release, or
//   - does not support conditional writes, unless bucket.single_writer is set. Updates of a
//     tenant's manifest depend on such writes.
//
// If the bucket is unavailable or full, these checks are postponed and startup continues, because
// ingestion and queries of recent data do not need the bucket.
func (o *objectStore) buildBucket() (_ *service.Service, err error) {
	identityCfg, err := o.bucketIdentity()
	if err != nil {
		return nil, err
	}

	cfg := o.cfg.Bucket
	cfg.S3.UploadBufferBytes = o.memory.Bytes(memory.Uploads)

	var onDate func(time.Time)
	address, _ := netip.ParseAddrPort(cfg.S3.Endpoint)
	// A local endpoint shares this host's clock.
	if !address.Addr().IsLoopback() && !strings.HasPrefix(cfg.S3.Endpoint, "localhost") {
		onDate = func(date time.Time) { o.clock.Observe("the bucket", date, o.now(), false) }
	}
	if o.host.Bucket != nil {
		o.bucket = backend.Wrap(cfg, o.host.Bucket, o.logger("bucket"), o.reg)
	} else if o.bucket, err = backend.New(cfg, o.cfg.bucketDir(), onDate, o.logger("bucket"), o.reg); err != nil {
		return nil, err
	}
	o.onClose(o.bucket.Close)

	o.guardedBucket = identity.New(identityCfg, o.bucket, o.now, o.logger("bucket"), o.reg)
	phases := service.Phases{Running: o.guardedBucket.Run}
	if o.writesManifests() { // Other roles do not wait for the bucket.
		// If postponed, the identity check runs before the first bucket operation, and the check
		// for conditional writes runs before the first manifest update.
		phases.Starting = o.probeBucket
	}
	o.probe("bucket", bucket.CheckInterval, o.checkBucket)
	o.probe("bucket latency", 0, func(ctx context.Context) error {
		return health.AsWarning(o.bucketLatency.Run(ctx, o.bucket))
	})
	if o.writesManifests() {
		o.probe("bucket writes", 0, bucket.NewWriteCheck(o.guardedBucket).Run)
	}
	return service.NewService("bucket", phases), nil
}

// writesManifests reports whether this process writes manifests. Ingesters and compactors do.
func (o *objectStore) writesManifests() bool {
	return o.cfg.hasRole(roleIngester) || o.cfg.hasRole(roleCompactor)
}

// probeTimeout is how long startup waits for an unresponsive bucket.
const probeTimeout = 10 * time.Second

// probeBucket verifies the bucket during startup. It returns an error if the bucket does not
// support conditional writes, if it is the wrong bucket or too new, or if ctx is done. Other errors
// are only logged, so that the process can start during a bucket outage.
func (o *objectStore) probeBucket(ctx context.Context) error {
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := o.verifyBucket(probe)
	unusable := errors.Is(err, bucket.ErrUnconditional) || errors.Is(err, identity.ErrMismatch) ||
		errors.Is(err, identity.ErrNewerFormat)
	if err == nil || unusable || ctx.Err() != nil {
		return err
	}
	o.logger("bucket").Error("bucket unavailable, starting without it; blocks stay on local disk until it recovers",
		"bucket", o.bucket.Name(), "err", err)
	return nil
}

// checkBucket is the health check of the bucket.
func (o *objectStore) checkBucket(ctx context.Context) error {
	if err := o.bucket.Check(); err != nil {
		return err
	}
	return o.verifyBucket(ctx)
}

// verifyBucket detects a wrong or replaced bucket by comparing the ID stored in the bucket with the
// expected ID. If this process updates the tenants' block lists (manifests), it also tests that the
// bucket supports conditional writes.
func (o *objectStore) verifyBucket(ctx context.Context) error {
	began := time.Now()
	if err := o.guardedBucket.Verify(ctx); err != nil {
		return err
	}
	o.bucketLatency.Observe(time.Since(began))
	if !o.writesManifests() {
		return nil
	}
	return o.bucket.Probe(ctx)
}

// bucketIdentity returns the configuration of the check that detects a wrong or replaced bucket by
// the ID stored in it. Single nodes, ingesters and compactors keep the expected ID in their data
// directory. Other cluster members learn it from the membership record.
func (o *objectStore) bucketIdentity() (identity.Config, error) {
	cfg := identity.Config{
		Create:      o.writesManifests(),
		Former:      o.cfg.Bucket.AcceptNewIdentity,
		Setting:     o.cfg.Bucket.LocationSetting(),
		FormatLevel: o.build.FormatLevel,
	}
	if o.cfg.clustered() {
		cfg.Cluster = o.clusterBucket
	}
	if o.cfg.clustered() && !o.writesManifests() {
		return cfg, nil
	}

	var err error
	if cfg.Known, cfg.Used, err = o.dataDir.BucketID(o.logger("bucket")); err != nil {
		return cfg, err
	}
	cfg.Remember = o.dataDir.SetBucketID
	return cfg, nil
}

func (o *objectStore) buildManifests() (*service.Service, error) {
	opts := manifest.OwnerOptions{CacheBytes: o.memory.Bytes(memory.Manifests), ClockCheck: o.clock.Check}
	o.manifests = manifest.NewOwnerWithOptions(opts, o.guardedBucket, o.now, o.logger("manifest"), o.reg)
	o.watch("manifests", o.manifests.Check)
	return nil, nil
}
