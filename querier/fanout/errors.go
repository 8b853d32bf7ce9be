package fanout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/ring"
)

// errTooSlow means that a member has not given a brief answer in time.
var errTooSlow = fmt.Errorf("did not answer in time: %w", ingesterapi.ErrUnreachable)

// retryAfter is when to send again what found no quorum, as the senders of writes are told.
const retryAfter = 2 * time.Second

// quorumError means that the ingesters of too few zones have answered. It does not unwrap: what single members said does
// not decide what becomes of the query.
type quorumError struct {
	text     string
	tailLoss bool // more zones would answer that lack no more than a moment
}

func (e *quorumError) Error() string { return e.text }

// noQuorum explains that too few zones have answered.
func noQuorum(r *ring.Ring, c candidates, failed []missing) error {
	all := slices.Concat(c.missing, failed)
	slices.SortStableFunc(all, func(a, b missing) int { return strings.Compare(a.zone, b.zone) })
	known := len(c.zones) + len(c.missing)
	of := max(known, r.RF())
	away := len(all) + of - known // zones of which nobody has heard are missing, too
	if known < of {
		all = append(all, missing{"unknown", fmt.Sprintf("the ring has ingesters in %s with a replication factor of %d",
			plural(known, "zone"), r.RF())})
	}
	verb, may := "are", "none"
	if away == 1 {
		verb = "is"
	}
	if n := r.Quorum() - 1; n > 0 {
		may = fmt.Sprintf("at most %d", n)
	}
	text := []string{fmt.Sprintf("too few ingesters answer: of %s %d %s missing, and %s may be", plural(of, "zone"), away, verb, may)}
	for _, m := range all {
		text = append(text, "zone "+m.zone+": "+m.why)
	}
	return &quorumError{strings.Join(text, "; "), c.tailLoss}
}

func plural(n int, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return fmt.Sprintf("%d %ss", n, thing)
}

// formatTime writes milliseconds since the Unix epoch.
func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// final reports that the query itself is refused, so that no other member is asked. Limited is not final: other members may have
// room.
func final(err error) bool {
	if errors.Is(err, ingesterapi.ErrUnreachable) {
		return false
	}
	switch errkind.Of(err) {
	case errkind.Unavailable, errkind.Corrupt, errkind.Internal, errkind.Canceled, errkind.Limited:
		return false
	default:
		return true
	}
}

// brokenAnswer is the error of an answer that ended before it was whole. It keeps the member's kind, and has the query retried,
// which may do without the member, unless the query was refused or timed out.
func brokenAnswer(member string, err error) error {
	ended := !errors.Is(err, ingesterapi.ErrUnreachable) &&
		(errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded))
	if final(err) || ended {
		return fmt.Errorf("ingester %s: %w", member, err)
	}
	kind := errkind.Of(err)
	if kind == errkind.Internal || kind == errkind.Canceled {
		kind = errkind.Unavailable
	}
	return &errkind.Error{
		Kind: kind, RetryAfter: errkind.RetryAfter(err), Err: fmt.Errorf("%w: ingester %s: %w", tiered.ErrRetry, member, err),
	}
}
