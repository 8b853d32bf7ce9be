package ingester

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/prometheus/prometheus/tsdb"
)

// uploader owns the transfer of one TSDB's blocks, and of its reports of lost samples, to the bucket.
type uploader struct {
	inst   *tsdbInstance
	tenant *tenantDB
	db     *tsdb.DB

	// lock is held during an upload. It is a channel, so that a canceled context can end the wait.
	lock chan struct{}
	// lossUnrecorded is set while lost samples are neither recorded in the manifest nor covered by
	// other replicas.
	lossUnrecorded atomic.Bool
}

func newUploader(inst *tsdbInstance) *uploader {
	return &uploader{inst: inst, tenant: inst.tenant, db: inst.db, lock: make(chan struct{}, 1)}
}

// ship uploads all local blocks of the tenant and adds them to its manifest. Calls are serialized. Closing the
// TSDB or stopping the ingester cancels the upload.
func (u *uploader) ship(ctx context.Context) error {
	ing := u.tenant.ing
	if err := ing.tenantDeletions.checkUploadAllowed(ctx, u.tenant); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(u.inst.closing, cancel)()
	defer context.AfterFunc(ing.tenants.ctx, cancel)()

	select {
	case u.lock <- struct{}{}:
		defer func() { <-u.lock }()
	case <-ctx.Done():
		return fmt.Errorf("stopped waiting for a running upload of the tenant's blocks to finish: %w", ctx.Err())
	}

	return errors.Join(ing.maintenance.shipper.Ship(ctx, u.tenant.id, u.inst.blocks, u.db.Blocks()),
		u.recordPendingLoss(ctx))
}
