package compactor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// peersPerSearch bounds the request rate if all compactors are busy.
	peersPerSearch = 4
	// peerPause is the time for which a peer gets no jobs after a failure. A peer with a full disk is
	// always idle, and would otherwise fail every waiting job once.
	peerPause = 5 * time.Minute
)

// lender runs tasks on other compactors, and avoids the compactors that have failed recently.
type lender struct {
	*env

	mu       sync.Mutex
	failedAt map[string]time.Time // the peers that currently get no jobs, by ID
}

// reserve returns an idle worker of a random peer, or nil.
func (l *lender) reserve(ctx context.Context, p pool) *lending.Loan {
	peers := slices.DeleteFunc(l.opts.Peers(), func(peer lending.Peer) bool {
		return l.opts.Conns.Failing(peer.Address)
	})
	l.mu.Lock()
	maps.DeleteFunc(l.failedAt, func(_ string, at time.Time) bool { return time.Since(at) > peerPause })
	peers = slices.DeleteFunc(peers, func(peer lending.Peer) bool { return !l.failedAt[peer.ID].IsZero() })
	l.mu.Unlock()

	for _, i := range rand.Perm(len(peers))[:min(len(peers), peersPerSearch)] {
		loan, err := lending.Reserve(ctx, l.opts.Conns, peers[i], int(p))
		if err == nil {
			return loan
		}
		if !errors.Is(err, lending.ErrBusy) && ctx.Err() == nil {
			l.pausePeer(peers[i], err)
		}
	}
	return nil
}

func (l *lender) pausePeer(peer lending.Peer, err error) {
	l.metrics.lentJobs.WithLabelValues(loanFailed).Inc()
	l.metrics.lendingFailedAt.SetToCurrentTime()
	l.log.Warn("lending a job to another compactor failed", "peer", peer.ID, "pause", peerPause, "err", err)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failedAt[peer.ID] = time.Now()
}

// runOnPeer runs the task of a job that has a loan, and verifies the result.
func (l *lender) runOnPeer(ctx context.Context, a *jobRun, t task) (r taskResult, err error) {
	if err = a.loan.Run(ctx, t, &r, a.progress); err == nil && t.Rollup == nil {
		err = l.verifyOutputs(ctx, t.Tenant, r.Merged.Blocks())
	} else if err == nil {
		err = l.verifyRollup(ctx, t, &r.Rollup)
	}
	if err == nil {
		l.metrics.lentJobs.WithLabelValues(loanDone).Inc()
		return r, nil
	}
	if ctx.Err() == nil || errors.Is(context.Cause(ctx), errStalled) {
		l.pausePeer(a.loan.Peer, err)
	}
	return r, errkind.New(errkind.Unavailable, "run job on compactor %s: %w", a.loan.Peer.ID, err)
}

// verifyOutputs checks that the blocks of a peer are complete in the bucket of this process. A peer that
// writes to a copy of the bucket must not cause the deletion of the inputs.
func (l *lender) verifyOutputs(ctx context.Context, tenantID string, outputs []manifest.Block) error {
	for i := range outputs {
		if err := block.Verify(ctx, l.bkt, tenantID, outputs[i].ULID); err != nil {
			return err
		}
	}
	return nil
}

// verifyRollup checks that a peer has built the requested rollup, and that the rollup is complete in the bucket
// of this process.
func (l *lender) verifyRollup(ctx context.Context, t task, got *manifest.Rollup) error {
	want := t.Rollup
	sameWeek := got.MinTime == want.MinTime && got.Interval == want.Interval && got.Shard == want.Shard
	sameInputs := len(got.Blocks) == len(t.Job.Inputs) &&
		!slices.ContainsFunc(t.Job.Inputs, func(b manifest.Block) bool { return !slices.Contains(got.Blocks, b.ULID) })
	if got.ULID != want.ULID || !sameWeek || !sameInputs {
		return fmt.Errorf("rollup %s does not match the job", got.ULID)
	}
	files, err := blockcheck.RollupInBucket(l.bkt, t.Tenant, got.ULID).List(ctx)
	if err != nil {
		return fmt.Errorf("list rollup %s: %w", got.ULID, err)
	}
	return blockcheck.CheckRollupSizes(files, got)
}
