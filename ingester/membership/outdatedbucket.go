package membership

import (
	"context"
	"log/slog"
	"path/filepath"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

func newReceipts(dir *datadir.Dir, bkt *identity.Guard) *receipt.Sequence {
	return &receipt.Sequence{Bucket: bkt, Path: filepath.Join(dir.Path(), "receipt.json")}
}

// finishReceipts writes a receipt at a clean stop, unless check fails. The next start then detects each copy that
// was made while the ingester ran.
func finishReceipts(receipts *receipt.Sequence, check func(context.Context) error, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	err := check(ctx)
	if err == nil {
		err = receipts.Finish(ctx)
	}
	if err != nil {
		log.Warn("writing the last receipt to the bucket failed", "err", err)
	}
}

// checkReceipts runs advanceReceipts from the time when the ingester is ready until ctx is done.
func (m *Membership) checkReceipts(ctx context.Context) {
	select {
	case <-m.ready:
	case <-ctx.Done():
		return
	}
	for range service.Ticks(ctx, service.Schedule{Interval: sharedBucketInterval, AtStart: true}) {
		// The health check of the bucket reports an outage.
		if err := m.advanceReceipts(ctx); err == nil || m.opts.Bucket.Verify(ctx) == nil {
			m.node.SetProblem(gossip.ProblemReceipts, err)
		}
	}
}

// advanceReceipts records a lost range if the bucket may lack blocks that this ingester has deleted.
func (m *Membership) advanceReceipts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	// Numbers that were raised in a copy would make the cluster's bucket look outdated.
	if err := m.records.shared.findRuns(ctx); err != nil {
		return err
	}
	return m.receipts.Advance(ctx, m.node.Ring().Record().Cluster, func() error {
		if err := m.records.confirmOutdatedBucket(ctx); err != nil {
			return err
		}
		return m.records.update(ctx, func(next *record.Record) error {
			next.LoseBefore(m.opts.Now().UnixMilli())
			return nil
		})
	})
}
