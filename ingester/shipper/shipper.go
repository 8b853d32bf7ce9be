// Package shipper uploads the local blocks of an ingester to the bucket, and decides when the local
// copies may be deleted. Shipper uploads the blocks and adds them to the tenant's manifest.
// LocalBlocks tracks the uploaded blocks of one tenant. It durably records the time range of
// deleted blocks, so that queries read that range from the bucket.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package shipper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/tracing"
)

const (
	// MinBackoff and MaxBackoff bound the delay after a failed Ship, which doubles with each
	// failure. Five minutes is short compared with the local retention of 12 hours, and long enough
	// that thousands of tenants do not overload a recovering object store.
	MinBackoff = 5 * time.Second
	// MaxBackoff is the upper bound of that delay.
	MaxBackoff = 5 * time.Minute
)

// Catalog reads the manifests of tenants and adds blocks to them. *manifest.Owner implements it.
type Catalog interface {
	Current(ctx context.Context, tenant string) (*manifest.Manifest, error)
	Add(ctx context.Context, tenant string, b manifest.Block) (manifest.AddResult, error)
}

// Shipper uploads local blocks to the bucket and adds them to the tenant's manifest. The manifest is
// the only record of finished uploads, so Shipper stores no state on disk. A restart at any point
// repeats at most one upload. Calls for different tenants may run concurrently.
type Shipper struct {
	// Upload copies the block in dir to the bucket, meta.json last. It must be idempotent. New sets it
	// to block.Upload, and the caller may replace it.
	Upload func(ctx context.Context, bkt bucket.Bucket, tenant, dir, writer string) (manifest.Block, error)

	bkt               bucket.Bucket
	catalog           Catalog
	writer            string
	tracing           *tracing.Provider // nil disables tracing
	now               func() time.Time
	log               *slog.Logger
	shipped, failures prometheus.Counter
}

// New returns a Shipper. writer identifies the ingester in the meta.json of each uploaded block.
// tracer may be nil.
func New(bkt bucket.Bucket, catalog Catalog, writer string, tracer *tracing.Provider, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) *Shipper {
	return &Shipper{
		bkt: bkt, catalog: catalog, Upload: block.Upload, writer: writer, tracing: tracer, now: now, log: log,
		shipped: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_ingester_shipper_uploads_total",
			Help: "Total number of local blocks that were uploaded to the bucket and added to their tenant's " +
				"manifest (block list).",
		}),
		failures: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_ingester_shipper_upload_failures_total",
			Help: "Total number of failed attempts to upload a tenant's blocks to the bucket. An attempt fails if " +
				"any of its blocks is not uploaded.",
		}),
	}
}

// Ship uploads blocks to the bucket, oldest first, and adds them to the tenant's manifest. It skips
// blocks that are already listed, and records the uploads in the LocalBlocks tracker l. If one block
// fails, Ship still tries the others and returns all errors joined.
//
// After an error, the caller should retry once the backoff has passed (see LocalBlocks.NextShip).
// Calls for the same tenant must not overlap, and the blocks must stay open until Ship returns.
func (s *Shipper) Ship(ctx context.Context, tenantID string, l *LocalBlocks, blocks []*tsdb.Block) error {
	err := errors.Join(s.shipAll(ctx, tenantID, l, blocks), l.err())
	l.updateBackoff(err)
	if err != nil {
		s.failures.Inc()
		return fmt.Errorf("upload blocks of tenant %s: %w", tenantID, err)
	}
	return nil
}

func (s *Shipper) shipAll(ctx context.Context, tenantID string, l *LocalBlocks, blocks []*tsdb.Block) error {
	if len(blocks) == 0 && len(l.Lost()) == 0 {
		return nil
	}

	m, err := s.catalog.Current(ctx, tenantID)
	if err != nil {
		return err
	}
	// Unreadable sources must not stop the uploads of other time ranges.
	m, err = m.WithSources(ctx, s.bkt, l.overlapping(blocks))
	errs := []error{err}
	l.updateListings(m, blocks)

	todo := l.Unshipped(blocks)
	slices.SortFunc(todo, func(a, b *tsdb.Block) int { return cmp.Compare(a.MinTime(), b.MinTime()) })
	for _, b := range todo {
		if ctx.Err() != nil {
			return errors.Join(append(errs, ctx.Err())...)
		}
		// The block may be one of the unreadable sources. A second upload would leave a copy in the
		// bucket that neither series deletions nor the cleanup remove.
		local := &manifest.Block{MinTime: b.MinTime(), MaxTime: b.MaxTime()}
		if m.UnloadedSourcesFor(local) != nil {
			continue
		}
		if err := s.shipOne(ctx, tenantID, l, b); err != nil {
			errs = append(errs, fmt.Errorf("block %s: %w", b.Meta().ULID, err))
		}
	}
	return errors.Join(errs...)
}

// shipOne uploads one block, adds it to the tenant's manifest, and marks it as uploaded in l.
func (s *Shipper) shipOne(ctx context.Context, tenantID string, l *LocalBlocks, b *tsdb.Block) (err error) {
	begin, id := s.now(), b.Meta().ULID
	ctx, span := s.tracing.Task(ctx, "ingester.ship")
	defer func() {
		if span.Recording() {
			span.String("tenant", tenantID)
			span.String("block", id.String())
			span.Int("bytes", b.Size())
		}
		span.Fail(err)
		span.End()
	}()

	entry, err := s.Upload(ctx, s.bkt, tenantID, b.Dir(), s.writer)
	if err != nil {
		return err
	}

	addCtx, addSpan := tracing.Start(ctx, "manifest.add")
	added, err := s.catalog.Add(addCtx, tenantID, entry)
	addSpan.Int("version", int64(added.Version))
	addSpan.Fail(err)
	addSpan.End()
	if err != nil {
		return err
	}

	l.setListed(id, added.Version, time.Time{})
	s.shipped.Inc()
	s.log.Info("block shipped", "tenant", tenantID, "block", id, "mint", entry.MinTime, "maxt", entry.MaxTime,
		"bytes", entry.SizeBytes, "sidecar_bytes", entry.SeriesIndexBytes, "version", added.Version,
		"covered", added.Covered, "duration", s.now().Sub(begin))
	return nil
}
