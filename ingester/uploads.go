package ingester

import (
	"context"
	"path/filepath"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// uploadConcurrency is the number of blocks that are uploaded concurrently. An upload mostly
	// waits for the network.
	uploadConcurrency = 4
	// shipConcurrency also counts the tenants that wait to add a block to their manifest. For a tenant
	// on hundreds of ingesters, that takes minutes.
	shipConcurrency = 32
)

// shipLoop uploads the new blocks of all tenants until ctx is canceled. A round does not wait for
// the slow tenants of the previous round.
func (i *Ingester) shipLoop(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(shipConcurrency)
	for range service.Ticks(ctx, service.Schedule{Interval: i.cfg.ShipInterval, Wake: i.shipWake}) {
		for _, t := range i.tenants.all() {
			if t.shipRequests.Add(1) > 1 {
				continue // The tenant's running goroutine serves this request.
			}
			g.Go(func() error {
				for n := t.shipRequests.Load(); n > 0 && ctx.Err() == nil; n = t.shipRequests.Add(-n) {
					i.shipIfDue(ctx, t)
				}
				return nil
			})
		}
	}
	_ = g.Wait() // The goroutines log their errors and return nil.
	return ctx.Err()
}

// shipIfDue uploads the new blocks of an open tenant, unless it is backing off after a failed upload.
func (i *Ingester) shipIfDue(ctx context.Context, t *tenantDB) {
	inst := t.tryAcquire()
	if inst == nil {
		return
	}
	defer inst.release()
	if i.now().Before(inst.blocks.NextShip()) {
		return
	}
	// Shipping also looks up each local block in the manifest, to determine which blocks
	// may be deleted. Prometheus deletes them at its next reload, within a minute.
	if err := i.ship(ctx, inst); err != nil && ctx.Err() == nil {
		i.log.Warn("block upload failed", "tenant", t.id, "err", err, "kind", errkind.Of(err).String())
	}
}

// upload uploads a block once an upload slot is free.
func (i *Ingester) upload(ctx context.Context, bkt bucket.Bucket, tenant, dir, writer string) (manifest.Block, error) {
	select {
	case i.uploadSlots <- struct{}{}:
		defer func() { <-i.uploadSlots }()
	case <-ctx.Done():
		return manifest.Block{}, ctx.Err()
	}
	defer i.gc.begin()()

	opts := block.Options{Writer: writer, TenantLabel: i.cfg.CortexTenantLabel}
	id, err := ulid.Parse(filepath.Base(dir))
	if err != nil {
		return manifest.Block{}, err
	}
	m, err := i.catalog.Current(ctx, tenant)
	if err != nil {
		return manifest.Block{}, err
	}
	if t := i.tenants.get(tenant); t != nil {
		opts.DeletedThrough = t.deletions.State().CursorOf(id).DeletedThrough(m)
	}
	return block.UploadWithOptions(ctx, bkt, tenant, dir, opts)
}
