package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
)

// Retry runs a query by calling the do callback. It is the only loop that restarts a query or a piece.
// nextAttempt decides whether and how the query runs again, and tiered.Restarts limits the attempts.
//
// mint is the oldest timestamp that the query reads. The optional mayRetry callback must return
// false once do has sent a part of the response.
func (q *Query) Retry(ctx context.Context, mint int64, mayRetry func() bool, do func() error) (err error) {
	if q.attempt != nil { // In a nested call, leave restarts to the outer call.
		return do()
	}
	defer func() {
		q.attempt = nil
		err = MarkStopped(ctx, err)
	}()

	scope, _ := tenant.ScopeFromContext(ctx)
	e, slot := q.engine, q.slot
	// If mint is old enough to require the bucket, first wait for one of the concurrency slots that
	// may read the bucket.
	if slow := e.needsBucket(scope, mint); slow && slot != nil && !slot.slow {
		if err := slot.exchange(ctx, true, slot.large); err != nil {
			return err
		}
	}

	q.attempt = &attempt{large: slot != nil && slot.large, Attempt: tiered.Attempt{
		Caller: q.caller(), Piece: q.piece, Restarts: q.restarts, Rollups: q.rollups,
	}}
	for {
		f := failure{err: do(), memoryLimited: slot.memoryLimit() > 0}
		q.reached.Include(q.attempt.reached())
		q.rollups = q.attempt.Rollups.Reset()
		if f.err == nil {
			q.gaps.Merge(q.attempt.Gaps)
			q.recordDays(q.attempt.Rollups.Selectors)
			q.turn.Take(ctx) // The caller encodes the result next.
			return nil
		}

		f.canceled = ctx.Err() != nil
		f.responded = mayRetry != nil && !mayRetry()
		next, reason, err := nextAttempt(q.attempt, f)
		if err != nil {
			return e.HideDetails(ctx, q.explainFailure(scope, err))
		}
		e.recordRestart(ctx, scope, next, reason, f.err)
		if reason == restartLargeSlot {
			if err := slot.exchange(ctx, slot.slow, true); err != nil {
				return err
			}
		}
		q.attempt = next
	}
}

// explainFailure converts the error of the last attempt to the error for the client.
func (q *Query) explainFailure(scope tenant.Scope, err error) error {
	switch {
	case q.slot.memoryLimit() > 0 && isTooLarge(err):
		return q.engine.rejectTooLarge(q.slot.lane, err)
	case q.attempt.FreshManifest && isBlockMissing(err):
		return errkind.Wrap(errkind.Corrupt, fmt.Errorf(
			"tenant %s: the newest manifest (block list) includes a block that is missing from the bucket: %w",
			scope.Name(), Cause(err)))
	}
	return err
}

// HideDetails logs an error about unreadable data and replaces its text, if ctx belongs to a credential that
// may read only some series. The text can quote the labels of hidden series. Other errors are unchanged.
func (e *Engine) HideDetails(ctx context.Context, err error) error {
	scope, _ := tenant.ScopeFromContext(ctx)
	fault, ok := errors.AsType[*errkind.Error](Cause(err))
	if !ok || !scope.Restricted() || fault.Kind != errkind.Corrupt && fault.Kind != errkind.Internal {
		return err
	}
	e.log.WarnContext(ctx, "query with a restricted token failed", "tenant", scope.Name(), "err", Cause(err))
	return errkind.New(fault.Kind, "stored data cannot be read; the querier's log has the details")
}

// recordRestart counts a restart, and logs it if a fault caused it.
func (e *Engine) recordRestart(
	ctx context.Context, scope tenant.Scope, next *attempt, reason restartReason, cause error,
) {
	logRetry := func() {
		e.log.WarnContext(ctx, "retrying query", "tenant", scope.Name(), "attempt", next.Restarts.Total+1,
			"fresh_manifest", next.FreshManifest, "err", Cause(cause))
	}
	switch reason {
	case noRestart, restartRollupValues: // recordDays counts the days that are read raw.
	case restartForDeltas: // This is the normal way to evaluate such a query.
	case restartRollupUnreadable:
		e.log.WarnContext(ctx, "failed to read a rollup, repeating the query with raw samples",
			"tenant", scope.Name(), "err", Cause(cause))
	case restartWithoutArrays:
		e.metrics.fallbacks.WithLabelValues(next.fallback).Inc()
	case restartLargeSlot:
		e.metrics.memoryRetries.Inc()
	case restartMissingBlock:
		e.metrics.missingBlocks.Inc()
		logRetry()
	case restartInterrupted:
		e.metrics.interruptedReads.Inc()
		logRetry()
	}
}

// needsBucket reports whether a query that starts at mint is expected to read from the bucket.
func (e *Engine) needsBucket(scope tenant.Scope, mint int64) bool {
	return slices.ContainsFunc(scope.Tenants, func(id string) bool { return e.storage.NeedsBucket(id, mint) })
}

// isBlockMissing reports whether err means that a file of a block that the query tried to read was
// not in the bucket.
func isBlockMissing(err error) bool { return errors.Is(Cause(err), reader.ErrGone) }

// MarkStopped returns Prometheus' "query was canceled" error if the query failed because a user
// stopped it through the API for running queries. If an ingester has canceled the query, it returns
// that retryable cause. Otherwise it returns err unchanged.
func MarkStopped(ctx context.Context, err error) error {
	if err != nil && errors.Is(context.Cause(ctx), ingesterapi.ErrReadCanceled) {
		return ingesterapi.ErrReadCanceled
	}
	if err == nil || !errors.Is(context.Cause(ctx), activity.ErrStopped) {
		return err
	}
	return errkind.Wrap(errkind.Canceled,
		fmt.Errorf("%w: %w", promql.ErrQueryCanceled("expression evaluation"), activity.ErrStopped))
}

// Cause returns the error inside a promql.ErrStorage, which has no Unwrap method. It returns any
// other error unchanged.
func Cause(err error) error {
	if storage := (promql.ErrStorage{}); errors.As(err, &storage) {
		return storage.Err
	}
	return err
}
