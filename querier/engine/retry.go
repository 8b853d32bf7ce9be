package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/promql"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/tenant"
)

// Retry carries out a query, and again when that can help. Nothing else in this package repeats one; only a plan that is too old
// is replaced where it is made, before anything of it is read.
//   - It holds too much for its permit: again in a large one, once.
//   - A block of its plan is gone. Blocks leave the manifest hours before the bucket, but a query may be planned on an old one:
//     again on a fresh one. What that lists and the bucket does not have is damage.
//   - The answer about recent samples broke off. Recent knows better whom to ask the next time.
//
// mint is the time of the first sample that it needs: below the cut its permit has to be that of a slow query. mayRetry says
// whether an attempt left nothing behind: what a client has got cannot be begun again. Within an attempt do is called once, and
// the outer query is repeated. A nil mayRetry always allows a retry.
func (q *Query) Retry(ctx context.Context, mint int64, mayRetry func() bool, do func() error) (err error) {
	if q.attempt != nil {
		return do()
	}
	defer func() {
		q.attempt = nil
		err = MarkStopped(ctx, err)
	}()
	id, _ := tenant.FromContext(ctx)
	e, permit := q.engine, q.permit
	if slow := e.storage.NeedsBucket(id, mint); slow && permit != nil && !permit.slow {
		if err := permit.exchange(ctx, true, false); err != nil {
			return err
		}
	}
	for a := (&tiered.Attempt{Number: 1}); ; {
		q.attempt = a
		err := do()
		if permit.bytes() > 0 && tooLarge(err) {
			if permit.large {
				return e.errTooLarge(permit.lane, err)
			}
			e.metrics.enlarged.Inc()
			if err := permit.exchange(ctx, permit.slow, true); err != nil {
				return err
			}
			continue
		}
		if a.FreshManifest && isGone(err) {
			return errkind.Wrap(errkind.Corrupt, fmt.Errorf(
				"tenant %s: the newest manifest lists a block that is not in the bucket: %w", id, Cause(err)))
		}
		if err == nil || a.Number == tiered.MaxAttempts || ctx.Err() != nil || mayRetry != nil && !mayRetry() {
			return err
		}
		next := &tiered.Attempt{Number: a.Number + 1, FreshManifest: true}
		switch {
		case errors.Is(Cause(err), tiered.ErrRetry):
			e.metrics.brokenAnswers.Inc()
			next.FreshManifest, next.Interrupted = a.FreshManifest, true
		case isGone(err):
			e.metrics.gone.Inc()
		default:
			return err
		}
		a = next
		e.log.WarnContext(ctx, "retrying query", "tenant", id, "attempt", a.Number, "fresh_manifest", a.FreshManifest, "err", Cause(err))
	}
}

// isGone reports that an object of a planned block was not in the bucket.
func isGone(err error) bool { return errors.Is(Cause(err), reader.ErrGone) }

// MarkStopped returns the error of a query, or what Prometheus says of a cancelled one when somebody has stopped it.
func MarkStopped(ctx context.Context, err error) error {
	if err == nil || !errors.Is(context.Cause(ctx), activity.ErrStopped) {
		return err
	}
	return errkind.Wrap(errkind.Canceled, fmt.Errorf("%w: %w", promql.ErrQueryCanceled("expression evaluation"), activity.ErrStopped))
}

// Cause looks into the engine's wrapper of storage errors, which does not unwrap by itself.
func Cause(err error) error {
	if storage := (promql.ErrStorage{}); errors.As(err, &storage) {
		return storage.Err
	}
	return err
}
