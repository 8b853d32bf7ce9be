package fanout

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// A Select reads the series from the best zone, and only digests from the other zones of the quorum. In a
// partition where all zones have the same digest, the other zones would add no sample to the result. A
// second round reads the series of the remaining partitions from a quorum. The responses of both rounds
// pass the same checks. See decision 0097.

// These constants are the values of the "outcome" label of duramen_fanout_digest_reads_total.
const (
	digestMatch       = "match"
	digestMismatch    = "mismatch"
	digestUnavailable = "unavailable"
)

// maxDigestSelects is the number of Selects of a session that may use digests. The limits of a query count
// neither the CPU time of a digest nor the series that it retains, and an engine may open thousands of
// selectors before it reads a series.
const maxDigestSelects = 16

// openQuorum adds streams to sel that together have all selected samples of a quorum of zones. The caller
// must close sel after an error.
func (s *session) openQuorum(
	ctx context.Context, sel *selection, hints *storage.SelectHints, matchers []*labels.Matcher,
) error {
	unplanned := s.zones == nil
	var digest ingesterapi.DigestRequest
	if s.digestSelects < maxDigestSelects && s.usesDigests(hints) {
		s.digestSelects++
		digest.Key = rand.Uint64() | 1 //nolint:gosec // The generator is unpredictable, and the key is not a secret.
	}
	got, err := s.openStreams(ctx, sel, hints, matchers, func(m member) (ingesterapi.DigestRequest, bool) {
		return ingesterapi.DigestRequest{Key: digest.Key, Only: digest.Key != 0 && !m.inBestZone}, true
	})
	if err != nil || digest.Key == 0 {
		return err
	}

	differing, outcome := compareDigests(got)
	s.f.metrics.digests.WithLabelValues(outcome).Inc()
	if differing == 0 {
		return nil
	}

	// Each series needs one quorum, but not all series need the same. The second round can therefore
	// replace a zone that has failed in the meantime.
	complete := slices.Clone(sel.streams)
	second := ingesterapi.DigestRequest{Key: digest.Key, Partitions: differing}
	_, err = s.openStreams(ctx, sel, hints, matchers, func(m member) (ingesterapi.DigestRequest, bool) {
		return second, !slices.ContainsFunc(complete, func(st *stream) bool { return st.member == m.entry.ID })
	})
	if !unplanned || !errors.As(err, new(*quorumError)) {
		return err
	}

	// Only the Plan calls wait for a quorum; see gatherInSession. They can change the ring, which
	// invalidates the first round.
	sel.close()
	sel.streams, sel.ends, sel.warnings = nil, nil, nil
	if err := s.planLate(ctx); err != nil {
		return err
	}
	_, err = s.openStreams(ctx, sel, hints, matchers, func(member) (ingesterapi.DigestRequest, bool) {
		return ingesterapi.DigestRequest{}, true
	})
	return err
}

// usesDigests reports whether a Select should try digests first.
func (s *session) usesDigests(hints *storage.SelectHints) bool {
	// A digest covers neither series without chunks nor the choice of series under a limit.
	if s.degraded || tiered.ListsSeries(hints) || hints != nil && hints.Limit > 0 {
		return false
	}

	// With more zones than replicas, the zones hold different series.
	_, quorum := s.ring.ReadQuorum()
	return quorum > 1 && len(s.ring.ReadZones()) == s.ring.RF()
}

// compareDigests returns the partitions in which another zone may have chunks that the best zone has not
// sent. A zone without streams has the digest of no chunks.
func compareDigests(got gathered[*stream]) (differing ingesterapi.Partitions, outcome string) {
	lacksDigest := func(st *stream) bool { return st != nil && st.Digest == nil }
	if got.bestZone < 0 || slices.ContainsFunc(got.responses, lacksDigest) {
		return ingesterapi.AllPartitions, digestUnavailable
	}

	total := func(zone string) (sum ingesterapi.Digest) {
		for _, st := range got.responses {
			if st != nil && st.zone == zone {
				sum.Add(st.Digest)
			}
		}
		return sum
	}
	best := total(got.zones[got.bestZone])
	for _, zone := range got.zones {
		other := total(zone)
		differing |= best.Differing(&other)
	}

	if differing != 0 {
		return differing, digestMismatch
	}
	return 0, digestMatch
}
