package engine

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/querytest"
)

func TestNextAttempt(t *testing.T) {
	type (
		reads = tiered.Attempt
		count = tiered.Restarts
	)
	var (
		interrupted = promql.ErrStorage{Err: errkind.Wrap(errkind.Unavailable, tiered.ErrRetry)}
		missing     = errkind.Wrap(errkind.Unavailable, reader.ErrGone)
		inexact     = array.FallbackError{Reason: "order"}
		tooLarge    = failure{err: promql.ErrTooManySamples("test"), memoryLimited: true}
		once        = count{Total: 1}
		caller      = tiered.Caller{Rule: true}
		piece       = tiered.Piece{Shard: 1, Shards: 2}
	)
	for name, c := range map[string]struct {
		from    attempt
		failure failure
		reason  restartReason
		want    *attempt // nil if the query fails with the error of the attempt
	}{
		"other error": {failure: failure{err: errors.New("other")}},
		"too large": {
			failure: tooLarge, reason: restartLargeSlot, want: &attempt{Attempt: reads{Restarts: once}, large: true},
		},
		"too large for a large slot": {from: attempt{large: true}, failure: tooLarge},
		"too large without a limit":  {failure: failure{err: tooLarge.err}},
		"too large after responding": {failure: failure{err: tooLarge.err, memoryLimited: true, responded: true}},
		"inexact arrays": {
			from: attempt{usedArrays: true}, failure: failure{err: inexact},
			reason: restartWithoutArrays, want: &attempt{Attempt: reads{Restarts: once}, fallback: "order"},
		},
		"inexact piece": {failure: failure{err: inexact}},
		"missing block": {
			from: attempt{Attempt: reads{Interrupted: true}, usedArrays: true}, failure: failure{err: missing},
			reason: restartMissingBlock, want: &attempt{Attempt: reads{Restarts: once, FreshManifest: true}},
		},
		"block of a fresh manifest": {
			from: attempt{Attempt: reads{FreshManifest: true}}, failure: failure{err: missing},
		},
		"interruption keeps earlier decisions and continues the count of parts": {
			from: attempt{large: true, fallback: "order", Attempt: reads{
				Caller: caller, Piece: piece, FreshManifest: true, Restarts: once, Reached: count{Total: 7},
			}},
			failure: failure{err: interrupted}, reason: restartInterrupted,
			want: &attempt{large: true, fallback: "order", Attempt: reads{
				Caller: caller, Piece: piece, FreshManifest: true, Interrupted: true,
				Restarts: count{Total: 8, Transient: 1},
			}},
		},
		"interrupted and canceled": {failure: failure{err: interrupted, canceled: true}},
		"interrupted too often": {
			from:    attempt{Attempt: reads{Restarts: count{Transient: tiered.MaxTransientFailures - 1}}},
			failure: failure{err: interrupted},
		},
	} {
		t.Run(name, func(t *testing.T) {
			before := c.from
			next, reason, err := nextAttempt(&c.from, c.failure)
			require.Equal(t, before, c.from)
			require.Equal(t, c.want, next)
			require.Equal(t, c.reason, reason)
			if c.want == nil {
				require.Equal(t, c.failure.err, err)
				return
			}
			require.NoError(t, err)

			c.from.Reached.Total = tiered.MaxAttempts - 1
			_, _, err = nextAttempt(&c.from, c.failure)
			require.ErrorContains(t, err, "query failed after 32 attempts")
			require.Equal(t, errkind.Unavailable, errkind.Of(err))
		})
	}
}

// faultyRecent lets a test interrupt the opening of a querier, or make its plan outdated.
type faultyRecent struct {
	tiered.Recent

	fault func(context.Context, *ingesterapi.Coverage) error
}

func (r faultyRecent) ChunkQuerier(
	ctx context.Context, id string, v ingesterapi.PinnedManifest, mint, maxt int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	q, held, err := r.Recent.ChunkQuerier(ctx, id, v, mint, maxt)
	if err != nil {
		return nil, held, err
	}
	if err := r.fault(ctx, &held); err != nil {
		return nil, held, errors.Join(errkind.Wrap(errkind.Unavailable, err), q.Close())
	}
	return q, held, nil
}

// newFaultyEngine returns an engine that needs two pieces for sum(m).
func newFaultyEngine(t *testing.T, fault func(context.Context, *ingesterapi.Coverage) error) *Engine {
	cfg := testConfig()
	cfg.ResultCacheBytes = 8 << 20
	f := newSplitFixture(t, cfg)
	f.write(60, now, valueOne)
	manifests := querytest.FixedManifest{Manifest: &manifest.Manifest{Tenant: tenantID, Version: 1}}
	return newEngineWith(testSetup{f.cfg, f.res}, faultyRecent{f.recent, fault}, querytest.BrokenStore{}, manifests,
		f.limits)
}

func TestLeavesAndPiecesShareTheAttemptsOfTheQuery(t *testing.T) {
	for left := range 3 { // One restart splits a leaf, and one repeats an interrupted piece.
		var failed atomic.Bool
		e := newFaultyEngine(t, func(ctx context.Context, _ *ingesterapi.Coverage) error {
			if isPiece := readcost.Of(ctx) != nil; isPiece && !failed.Swap(true) {
				return tiered.ErrRetry
			}
			return nil
		})
		ctx, state := tenantContext(t, tenantID), e.NewQuery(Options{})
		state.restarts.Total = tiered.MaxAttempts - 1 - left
		query, err := state.NewInstantQuery(ctx, nil, `sum(m) + sum(m{i!="1"}) + sum(m{i!="2"})`, now)
		require.NoError(t, err)
		err = query.Exec(ctx).Err
		query.Close()

		require.Equal(t, left > 0, failed.Load())
		if left < 2 {
			require.ErrorContains(t, err, "query failed after 32 attempts")
			continue
		}
		require.NoError(t, err)
		require.Equal(t, tiered.Restarts{Total: tiered.MaxAttempts - 1, Transient: 1}, state.reached)
	}
}

func TestFailedPieceReportsItsAttempts(t *testing.T) {
	e := newFaultyEngine(t, func(ctx context.Context, _ *ingesterapi.Coverage) error {
		if isPiece := readcost.Of(ctx) != nil; isPiece {
			return tiered.ErrRetry
		}
		return nil
	})
	var exhausted atomic.Bool
	observe := func(ctx context.Context, r *split.Request, deliver func(*split.Response) error) error {
		return e.EvaluatePiece(ctx, r, func(response *split.Response) error {
			exhausted.CompareAndSwap(false, response.Rejection.Failure.Exhausted)
			return deliver(response)
		})
	}
	e.splitter = split.New(1, nil, observe, time.Now, e.log, nil)

	ctx, state := tenantContext(t, tenantID), e.NewQuery(Options{})
	query, err := state.NewInstantQuery(ctx, nil, "sum(m)", now)
	require.NoError(t, err)
	defer query.Close()
	require.Equal(t, errkind.Unavailable, errkind.Of(Cause(query.Exec(ctx).Err)))
	require.True(t, exhausted.Load(), "another querier must not repeat the piece")
	require.Equal(t, tiered.MaxTransientFailures-1, state.reached.Transient)
}

func TestPlansAndResultCacheShareTheAttemptsOfTheQuery(t *testing.T) {
	failing, plans := false, 0
	e := newFaultyEngine(t, func(_ context.Context, held *ingesterapi.Coverage) error {
		if !failing {
			return nil
		}
		if plans++; plans%2 == 0 {
			return tiered.ErrRetry
		}
		held.DeletedVersion = 2
		return nil
	})
	require.NoError(t, queryRange(t, e, `m{i="1"}`, now.Add(-13*time.Hour), now).Err)
	failing = true
	require.Error(t, queryRange(t, e, `m{i="1"}`, now.Add(-13*time.Hour), now).Err)
	require.Equal(t, tiered.MaxTransientFailures+1, plans, "the evaluation of all steps gets only one attempt")
}
