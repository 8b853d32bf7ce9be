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
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/memory"
	"github.com/duramendb/duramen/internal/service"
)

// buildBucket opens the object storage bucket. An ingester or compactor refuses to start if the
// bucket:
//   - is not the one that was used before,
//   - was upgraded by a newer release, or
//   - does not support conditional writes, unless bucket.single_writer is set. Updates of a
//     tenant's manifest depend on such writes.
//
// If the bucket is unavailable or full, these checks are postponed and startup continues, because
// ingestion and queries of recent data do not need the bucket.
func buildBucket(a *App) (_ *service.Service, err error) {
	identityCfg, err := a.bucketIdentity()
	if err != nil {
		return nil, err
	}

	cfg := a.cfg.Bucket
	cfg.S3.UploadBufferBytes = a.memory.Bytes(memory.Uploads)

	var onDate func(time.Time)
	address, _ := netip.ParseAddrPort(cfg.S3.Endpoint)
	// A local endpoint shares this host's clock.
	if !address.Addr().IsLoopback() && !strings.HasPrefix(cfg.S3.Endpoint, "localhost") {
		onDate = func(date time.Time) { a.clock.Observe("the bucket", date, a.now(), false) }
	}
	if a.host.Bucket != nil {
		a.bucket = backend.Wrap(cfg, a.host.Bucket, a.logger("bucket"), a.reg)
	} else if a.bucket, err = backend.New(cfg, a.cfg.bucketDir(), onDate, a.logger("bucket"), a.reg); err != nil {
		return nil, err
	}
	a.onClose(a.bucket.Close)

	a.guardedBucket = identity.New(identityCfg, a.bucket, a.now, a.logger("bucket"), a.reg)
	phases := service.Phases{Running: a.guardedBucket.Run}
	if a.writesManifests() { // Other roles do not wait for the bucket.
		// If postponed, the identity check runs before the first bucket operation, and the check
		// for conditional writes runs before the first manifest update.
		phases.Starting = a.probeBucket
	}
	a.probe("bucket", bucket.CheckInterval, a.checkBucket)
	a.probe("bucket latency", 0, func(ctx context.Context) error {
		return health.AsWarning(a.bucketLatency.Run(ctx, a.bucket))
	})
	if a.writesManifests() {
		a.probe("bucket writes", 0, bucket.NewWriteCheck(a.guardedBucket).Run)
	}
	return service.NewService("bucket", phases), nil
}

// writesManifests reports whether this process writes manifests. Ingesters and compactors do.
func (a *App) writesManifests() bool {
	return a.cfg.hasRole(roleIngester) || a.cfg.hasRole(roleCompactor)
}

// probeTimeout is how long startup waits for an unresponsive bucket.
const probeTimeout = 10 * time.Second

// probeBucket verifies the bucket during startup. It returns an error if the bucket does not
// support conditional writes, if it is the wrong bucket or too new, or if ctx is done. Other errors
// are only logged, so that the process can start during a bucket outage.
func (a *App) probeBucket(ctx context.Context) error {
	probe, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := a.verifyBucket(probe)
	unusable := errors.Is(err, bucket.ErrUnconditional) || errors.Is(err, identity.ErrMismatch) ||
		errors.Is(err, identity.ErrNewerFormat)
	if err == nil || unusable || ctx.Err() != nil {
		return err
	}
	a.logger("bucket").Error("bucket unavailable, starting without it; blocks stay on local disk until it recovers",
		"bucket", a.bucket.Name(), "err", err)
	return nil
}

// checkBucket is the health check of the bucket.
func (a *App) checkBucket(ctx context.Context) error {
	if err := a.bucket.Check(); err != nil {
		return err
	}
	return a.verifyBucket(ctx)
}

// verifyBucket detects a wrong or replaced bucket by comparing the ID stored in the bucket with the
// expected ID. If this process updates the tenants' block lists (manifests), it also tests that the
// bucket supports conditional writes.
func (a *App) verifyBucket(ctx context.Context) error {
	began := time.Now()
	if err := a.guardedBucket.Verify(ctx); err != nil {
		return err
	}
	a.bucketLatency.Observe(time.Since(began))
	if !a.writesManifests() {
		return nil
	}
	return a.bucket.Probe(ctx)
}

// bucketIdentity returns the configuration of the check that detects a wrong or replaced bucket by
// the ID stored in it. Single nodes, ingesters and compactors keep the expected ID in their data
// directory. Other cluster members learn it from the membership record.
func (a *App) bucketIdentity() (identity.Config, error) {
	cfg := identity.Config{
		Create:      a.writesManifests(),
		Former:      a.cfg.Bucket.AcceptNewIdentity,
		Setting:     a.cfg.Bucket.LocationSetting(),
		FormatLevel: a.build.FormatLevel,
	}
	if a.cfg.clustered() {
		cfg.Cluster = a.clusterBucket
	}
	if a.cfg.clustered() && !a.writesManifests() {
		return cfg, nil
	}

	var err error
	if cfg.Known, cfg.Used, err = a.dataDir.BucketID(a.logger("bucket")); err != nil {
		return cfg, err
	}
	cfg.Remember = a.dataDir.SetBucketID
	return cfg, nil
}

// clusterBucket returns the bucket ID that the cluster uses, or "", and a description of its source.
func (a *App) clusterBucket() (id, by string) {
	if a.ring == nil { // The ring is built after the bucket.
		return "", ""
	}
	return a.ring.Ring().Record().Bucket, "the cluster"
}
