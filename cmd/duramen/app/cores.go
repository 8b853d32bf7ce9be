package app

import (
	"context"

	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/cores"
	"github.com/duramendb/duramen/internal/ingesterapi"
)

// AddSpareThread keeps a thread free for writes if the process also evaluates queries. It is not part of New,
// because it affects the whole process.
func (a *App) AddSpareThread() {
	if a.ingester != nil && a.querier != nil {
		a.cores.AddSpareThread()
	}
}

// prioritizedPusher gives the writes of the local ingester priority over queries.
type prioritizedPusher struct {
	ingester rpc.Pusher
	cores    *cores.Scheduler
}

// localPusher returns the entry point for all writes to the ingester of this process.
func (a *App) localPusher() prioritizedPusher { return prioritizedPusher{a.ingester, a.cores} }

// Push implements distributor.Pusher.
func (p prioritizedPusher) Push(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult,
) error {
	p.cores.BeginWrite()
	defer p.cores.EndWrite()
	return p.ingester.Push(ctx, tenantID, b, r)
}
