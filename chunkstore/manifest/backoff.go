package manifest

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// maxAddBackoff is long because all ingesters add a block at about the same time. They serve
	// queries from their local copies in the meantime.
	maxAddBackoff = 3 * time.Minute
	// maxEditBackoff applies to all other changes. They have few writers, and a user may be waiting.
	maxEditBackoff = time.Second
	// maxAttemptTime keeps a single slow request from causing a long backoff.
	maxAttemptTime = time.Second
)

// lostRace reports that another process wrote a version between the listing and the put of an attempt.
type lostRace struct {
	// round estimates the time that all competing writers need if they write one after the other.
	round time.Duration
}

func (*lostRace) Error() string { return "another process updated the manifest first" }

// newLostRace counts the ingesters with uncompacted blocks in m as the competing writers.
func newLostRace(m *Manifest, attempt time.Duration) *lostRace {
	writers := map[string]struct{}{}
	for i := range m.Blocks {
		if b := &m.Blocks[i]; b.FromIngester() {
			writers[b.Writer] = struct{}{}
		}
	}
	return &lostRace{round: time.Duration(1+len(writers)) * min(attempt, maxAttemptTime)}
}

// submitWithBackoff repeats submit after each lost race. It waits for a random time whose limit
// doubles, without holding the tenant's lock.
func (o *Owner) submitWithBackoff(ctx context.Context, tenantID string, e edit, maxBackoff time.Duration) error {
	began := time.Now()
	for losses := 1; ; losses++ {
		err := o.submit(ctx, tenantID, e)
		lost, ok := errors.AsType[*lostRace](err)
		if !ok {
			return err
		}
		// The other writers finish over time. With a constant limit, the last ones would wait needlessly.
		limit := max(maxBackoff/4, maxBackoff-time.Since(began)/3)
		if err := service.Wait(ctx, rand.N(1+min(lost.round<<min(losses, 6), limit))); err != nil {
			return err
		}
	}
}
