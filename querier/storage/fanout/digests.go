package fanout

import (
	"context"
	"errors"
	"math/bits"
	"math/rand/v2"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// A Select reads the series from the best zone, and only digests from the other zones of the quorum. In a
// partition where all zones have the same digest, the other zones would add no sample to the result. A
// second round reads the series of the remaining partitions from a quorum. The responses of both rounds
// pass the same checks. See docs/concepts/cluster-reads.md#digests.

// These constants are the values of the "outcome" label of duramen_fanout_digest_reads_total.
const (
	digestProven      = "proven"
	digestMatch       = "match"
	digestMismatch    = "mismatch"
	digestUnavailable = "unavailable"
	digestSkipped     = "skipped"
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
	key, selector := s.digestKey(hints, matchers)
	got, err := s.openStreams(ctx, sel, hints, matchers, func(m member) (ingesterapi.DigestRequest, bool) {
		return ingesterapi.DigestRequest{Key: key, Only: key != 0 && !m.inBestZone}, true
	})
	if err != nil || key == 0 {
		return err
	}

	differing, occupied, outcome := compareDigests(got)
	s.f.metrics.digests.WithLabelValues(outcome).Inc()
	useful := 2*bits.OnesCount64(uint64(differing)) <= bits.OnesCount64(uint64(occupied))
	s.f.mismatches.record(selector, useful, digestPause)
	if differing == 0 {
		return nil
	}

	// Each series needs one quorum, but not all series need the same. The second round can therefore
	// replace a zone that has failed in the meantime.
	complete := slices.Clone(sel.streams)
	second := ingesterapi.DigestRequest{Key: key, Partitions: differing}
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

// digestKey returns a new key for the digests of a Select, or 0 if the Select should not use digests. With a key,
// it also returns the result of selectorHash.
func (s *session) digestKey(hints *storage.SelectHints, matchers []*labels.Matcher) (key, selector uint64) {
	if !s.comparesZones(hints) {
		return 0, 0
	}
	mint, maxt := s.timeRange(hints)
	selector = selectorHash(s.tenantID, mint, maxt, matchers)
	if s.digestSelects == maxDigestSelects || s.f.mismatches.paused(selector) {
		s.f.metrics.digests.WithLabelValues(digestSkipped).Inc()
		return 0, 0
	}
	s.digestSelects++
	return rand.Uint64() | 1, selector //nolint:gosec // The generator is unpredictable, and the key is not a secret.
}

// comparesZones reports whether a proof or digests can show that a Select has all samples.
func (s *session) comparesZones(hints *storage.SelectHints) bool {
	// They cover neither series without chunks nor the choice of series under a limit.
	if s.degraded || tiered.ListsSeries(hints) || hints != nil && hints.Limit > 0 {
		return false
	}

	// With more zones than replicas, the zones hold different series.
	_, quorum := s.ring.ReadQuorum()
	return quorum > 1 && len(s.ring.ReadZones()) == s.ring.RF()
}

// compareDigests returns the partitions in which another zone may have chunks that the best zone has not
// sent, and the partitions in which any zone may have chunks. A zone without streams has the digest of no chunks.
func compareDigests(got gathered[*stream]) (differing, occupied ingesterapi.Partitions, outcome string) {
	lacksDigest := func(st *stream) bool { return st != nil && st.Digest == nil }
	if got.bestZone < 0 || slices.ContainsFunc(got.responses, lacksDigest) {
		return ingesterapi.AllPartitions, ingesterapi.AllPartitions, digestUnavailable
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

	occupied = differing | best.Differing(&ingesterapi.Digest{})
	if differing != 0 {
		return differing, occupied, digestMismatch
	}
	return 0, occupied, digestMatch
}
