package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/tenant"
)

// Retry runs a query by calling the do callback, and retries it after these failures:
//   - The query exceeded the regular memory limit. It is retried once, with a higher limit.
//   - A block was missing from the bucket. The query is retried with a fresh manifest (list of
//     blocks). If that still lists the block, Retry returns an errkind.Corrupt error.
//   - A read from ingesters was interrupted. The next attempt can use other ingesters.
//
// mint is the oldest timestamp that the query reads. The optional mayRetry callback must return
// false once a part of the response has been sent.
func (q *Query) Retry(ctx context.Context, mint int64, mayRetry func() bool, do func() error) (err error) {
	// In a nested call, leave retries to the outer call. No other code repeats a query, although
	// tiered.Querier.Plan may select blocks and ingesters again before any data is read.
	if q.attempt != nil {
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
		if err := slot.exchange(ctx, true, false); err != nil {
			return err
		}
	}

	for a := (&tiered.Attempt{Number: 1, Caller: q.caller()}); ; {
		q.attempt = a
		err := do()
		if slot.memoryLimit() > 0 && isTooLarge(err) {
			if slot.large {
				return e.rejectTooLarge(slot.lane, err)
			}
			e.metrics.memoryRetries.Inc()
			if err := slot.exchange(ctx, slot.slow, true); err != nil {
				return err
			}
			continue
		}

		if a.FreshManifest && isBlockMissing(err) {
			return errkind.Wrap(errkind.Corrupt, fmt.Errorf(
				"tenant %s: the newest manifest (block list) includes a block that is missing from the bucket: %w",
				scope.Name(), Cause(err)))
		}
		if err == nil || a.Number == tiered.MaxAttempts || ctx.Err() != nil || mayRetry != nil && !mayRetry() {
			return err
		}

		next := &tiered.Attempt{Number: a.Number + 1, FreshManifest: true, Caller: a.Caller}
		switch {
		case errors.Is(Cause(err), tiered.ErrRetry):
			e.metrics.interruptedReads.Inc()
			next.FreshManifest, next.Interrupted = a.FreshManifest, true
		case isBlockMissing(err):
			e.metrics.missingBlocks.Inc()
		default:
			return err
		}
		a = next
		e.log.WarnContext(ctx, "retrying query", "tenant", scope.Name(), "attempt", a.Number,
			"fresh_manifest", a.FreshManifest, "err", Cause(err))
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
