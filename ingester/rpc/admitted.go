package rpc

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Admitted wraps the ingester of a cluster member. The result returns samples only if self admits the
// read, and adds the epoch and the generation to each Coverage. If self is nil, it is ingester itself.
func Admitted(ingester Readable, self Self) Readable {
	if self == nil {
		return ingester
	}
	return admitted{ingester, self}
}

// admitted checks each read after the ingester has opened the tenant, because that can reveal a loss.
type admitted struct {
	Readable
	self Self
}

func (a admitted) Tenants(ctx context.Context, since ingesterapi.TenantListVersion) (
	ingesterapi.TenantList, ingesterapi.Coverage, error,
) {
	list, held, err := a.Readable.Tenants(ctx, since)
	if err == nil {
		held.RecordEpoch, held.Generation, err = a.self.CheckRead()
	}
	return list, held, err
}

func (a admitted) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Coverage, error,
) {
	held, err := a.Readable.Plan(ctx, tenantID, pinned, mint, maxt)
	if err == nil {
		held.RecordEpoch, held.Generation, err = a.self.CheckRead()
	}
	return held, err
}

func (a admitted) ChunkQuerier(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	q, held, err := a.Readable.ChunkQuerier(ctx, tenantID, pinned, mint, maxt)
	if err != nil {
		return q, held, err
	}
	if held.RecordEpoch, held.Generation, err = a.self.CheckRead(); err != nil {
		return nil, held, errors.Join(err, q.Close())
	}
	return q, held, nil
}
