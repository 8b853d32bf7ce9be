package fanout

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

// errTooSlow means that an ingester did not respond within lightweightTimeout to a request that it
// normally serves almost immediately.
var errTooSlow = fmt.Errorf("ingester request timed out: %w", ingesterapi.ErrUnreachable)

var errOtherGeneration = errors.New("the ingester's disk is not in the state that the membership record describes")

// retryAfter is the retry delay that clients receive if a query finds no quorum. Remote-write
// clients receive the same delay.
const retryAfter = 2 * time.Second

// quorumError means that a query failed because too few zones of ingesters returned a complete
// response. It deliberately does not wrap the errors of individual ingesters, so that one
// ingester's error cannot determine the status code of the query.
type quorumError struct {
	text        string
	degradable  bool // the remaining zones could give a result with a warning
	onlyLists   bool // no failed ingester is known to hold the tenant
	onlyChanges bool // the planned zones failed only with tiered.ErrIngestersChanged
}

func (e *quorumError) Error() string { return e.text }

// Is matches tiered.ErrIngestersChanged if a new plan can succeed with the same zones.
func (e *quorumError) Is(target error) bool {
	return e.onlyChanges && target == tiered.ErrIngestersChanged
}

// noQuorum returns the error for a query that cannot reach a quorum of ingester zones. The message
// lists each unavailable zone with the reason.
func noQuorum(r *ring.Ring, c candidates, failed []missing) *quorumError {
	if err := r.Record().CheckOpen(); err != nil {
		return &quorumError{text: "no quorum of ingesters: " + err.Error()}
	}
	all := slices.Concat(c.missing, failed)
	slices.SortStableFunc(all, func(a, b missing) int { return strings.Compare(a.zone, b.zone) })

	known := len(c.zones) + len(c.missing)
	total := max(known, r.RF())
	unavailable := len(all) + total - known // zones that are not in the ring also count as missing
	if known < total {
		all = append(all, missing{"unknown", fmt.Sprintf("the ring has ingesters in %s with a replication factor of %d",
			plural(known, "zone"), r.RF())})
	}

	verb, allowed := "are", "none"
	if unavailable == 1 {
		verb = "is"
	}
	if n := total - c.need; n > 0 {
		allowed = fmt.Sprintf("at most %d", n)
	}
	text := []string{fmt.Sprintf("no quorum of ingesters: %d of %s %s missing (%s allowed)",
		unavailable, plural(total, "zone"), verb, allowed)}
	for _, m := range all {
		text = append(text, "zone "+m.zone+": "+m.why)
	}
	return &quorumError{text: strings.Join(text, "; "), degradable: c.degradable}
}

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// formatTime formats a timestamp in Unix milliseconds as RFC 3339 in UTC.
func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }

// isPermanent reports whether err means that the query itself was rejected, so that trying another
// ingester is pointless. An error from an overloaded ingester (errkind.Limited) is not permanent,
// because other ingesters may have capacity.
func isPermanent(err error) bool {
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

// interruptedStreamError wraps an error that interrupted an ingester's response stream. The result
// normally matches tiered.ErrRetry, so that the query is retried, possibly with other ingesters. It
// is not marked for retry if the query itself was rejected or canceled, or if it timed out.
func interruptedStreamError(member string, err error) error {
	ended := !errors.Is(err, ingesterapi.ErrUnreachable) &&
		(errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded))
	if isPermanent(err) || ended {
		return fmt.Errorf("ingester %s: %w", member, err)
	}

	kind := errkind.Of(err)
	if kind == errkind.Internal || kind == errkind.Canceled {
		kind = errkind.Unavailable
	}
	return &errkind.Error{
		Kind:       kind,
		RetryAfter: errkind.RetryAfter(err),
		Err:        fmt.Errorf("%w: response from ingester %s was interrupted: %w", tiered.ErrRetry, member, err),
	}
}
