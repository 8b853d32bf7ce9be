package ingester

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// uploadConcurrency is the number of blocks that are uploaded concurrently. An upload mostly
	// waits for the network.
	uploadConcurrency = 4
	// shipConcurrency also counts the tenants that wait to add a block to their manifest. For a tenant
	// on hundreds of ingesters, that takes minutes.
	shipConcurrency = 32
)

// shipQueue holds the tenants that the next round of shipLoop visits. It is safe for concurrent use.
type shipQueue struct {
	wake    chan struct{}
	tenants sync.Map // with keys of type *tenantDB
}

// add starts a round for one tenant. A round for all would make the opening of many tenants take quadratic time.
func (q *shipQueue) add(t *tenantDB) {
	q.tenants.Store(t, nil)
	wake(q.wake)
}

// take removes and returns all tenants.
func (q *shipQueue) take() (tenants []*tenantDB) {
	for t := range q.tenants.Range {
		q.tenants.Delete(t)
		tenants = append(tenants, t.(*tenantDB)) //nolint:forcetypeassert // Only add stores keys.
	}
	return tenants
}

// shipLoop uploads the new blocks of queued tenants, and periodically of all tenants, until ctx is canceled. A round
// does not wait for the slow tenants of the previous round.
func (m *maintenance) shipLoop(ctx context.Context) error {
	var g errgroup.Group
	g.SetLimit(shipConcurrency)
	ticker := time.NewTicker(m.ing.cfg.ShipInterval)
	defer ticker.Stop()
	for ctx.Err() == nil {
		var round []*tenantDB
		select {
		case <-ctx.Done():
		case <-m.shipQueue.wake:
			round = m.shipQueue.take()
		case <-ticker.C:
			round = m.ing.tenants.all()
		}
		for _, t := range round {
			if t.shipRequests.Add(1) > 1 {
				continue // The tenant's running goroutine serves this request.
			}
			g.Go(func() error {
				for n := t.shipRequests.Load(); n > 0 && ctx.Err() == nil; n = t.shipRequests.Add(-n) {
					m.shipIfDue(ctx, t)
				}
				return nil
			})
		}
	}
	_ = g.Wait() // The goroutines log their errors and return nil.
	return ctx.Err()
}

// shipIfDue uploads the new blocks of an open tenant, unless it is backing off after a failed upload.
func (m *maintenance) shipIfDue(ctx context.Context, t *tenantDB) {
	inst := t.tryAcquire()
	if inst == nil {
		return
	}
	defer inst.release()
	if m.ing.now().Before(inst.blocks.NextShip()) {
		return
	}
	// Shipping also looks up each local block in the manifest, to determine which blocks
	// may be deleted. Prometheus deletes them at its next reload, within a minute.
	if err := inst.uploader.ship(ctx); err != nil && ctx.Err() == nil {
		m.ing.log.Warn("block upload failed", "tenant", t.id, "err", err, "kind", errkind.Of(err).String())
	}
}

// upload uploads a block once an upload slot is free.
func (m *maintenance) upload(
	ctx context.Context, bkt bucket.Bucket, tenant, dir, writer string,
) (manifest.Block, error) {
	select {
	case m.uploadSlots <- struct{}{}:
		defer func() { <-m.uploadSlots }()
	case <-ctx.Done():
		return manifest.Block{}, ctx.Err()
	}
	defer m.gc.begin()()

	opts := block.Options{Writer: writer, TenantLabel: m.ing.cfg.CortexTenantLabel}
	id, err := ulid.Parse(filepath.Base(dir))
	if err != nil {
		return manifest.Block{}, err
	}
	current, err := m.ing.catalog.Current(ctx, tenant)
	if err != nil {
		return manifest.Block{}, err
	}
	if t := m.ing.tenants.get(tenant); t != nil {
		opts.DeletedThrough = t.deletions.State().CursorOf(id).DeletedThrough(current)
	}
	return block.UploadWithOptions(ctx, bkt, tenant, dir, opts)
}
