package fanout

import (
	"context"
	"math"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/fanout/zoneproof"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// A Select reads only the first zone of its session if the responses to the Plan calls prove that this zone is
// complete. Otherwise it uses digests. See docs/concepts/cluster-reads.md#the-proof.

const (
	// maxProofRounds limits the rounds of Plan calls of one session.
	maxProofRounds = 3
	// proofDelay is multiplied by the number of earlier rounds, and gives the wait before a round. Replicas usually
	// commit a write within this time of each other.
	proofDelay = 2 * time.Millisecond
	// proofPause is how long similar queries send no Plan calls for a proof, after two proofs in a row have failed.
	proofPause = time.Second
)

var errReopened = errkind.New(errkind.Unavailable, "the ingester has reopened the tenant's TSDB")

// proof is the state of a session's attempt to read only one zone.
type proof struct {
	// knownFrom predicts the first interval for which a proof is possible.
	knownFrom int64
	rounds    []zoneproof.Round
	recorded  bool // the outcome is in Fanout.mismatches
	abandoned bool // a zone has failed
}

// openOneZone adds streams of a single zone to sel, if that zone has all selected samples of a quorum. It returns
// false if the Select must read a quorum. The caller must close sel after an error.
func (s *session) openOneZone(
	ctx context.Context, sel *selection, hints *storage.SelectHints, matchers []*labels.Matcher,
) (opened bool, _ error) {
	sources, proven, err := s.prove(ctx, hints)
	if !proven {
		return false, err
	}

	defer readcost.Of(ctx).Wait(readcost.Ingesters)()
	streams := make([]*stream, len(sources))
	// The streams must outlive the context of the task.
	err = parallel.Each(ctx, len(sources), len(sources), func(_ context.Context, i int) (err error) {
		streams[i], err = s.openStream(ctx, sel, s.memberOf(sources[i]), ingesterapi.DigestRequest{}, hints, matchers)
		if err == nil && !sources[i].StillHolds(streams[i].Held) {
			return errReopened
		}
		return err
	})
	if err != nil {
		for _, st := range streams {
			closeStream(st)
		}
		if isPermanent(err) {
			return false, err
		}
		s.proof.abandoned = true
		return false, nil // The read of a quorum replaces the zone, or reports the error.
	}

	s.f.metrics.digests.WithLabelValues(digestProven).Inc()
	sel.streams, sel.warnings = streams, gapWarnings(s.ring, s.zones, s.mint, s.maxt)
	return true, nil
}

// prove returns the ingesters of the session's first zone, if they have all samples that hints select. It sends
// further Plan calls if they can help.
func (s *session) prove(ctx context.Context, hints *storage.SelectHints) (_ []zoneproof.Response, ok bool, _ error) {
	mint, maxt := s.timeRange(hints)
	mint, maxt = max(mint, s.mint), min(maxt, s.maxt)
	// Replicas with equal samples can differ in the samples that a deletion hides.
	for !s.proof.abandoned && s.view.Deletions == "" && s.comparesZones(hints) {
		sources, outcome := zoneproof.Prove(s.proof.rounds, s.zones, mint, maxt)
		switch {
		case outcome == zoneproof.Proven:
			s.recordProof(true)
			return sources, true, nil
		case outcome == zoneproof.Impossible, len(s.proof.rounds) == maxProofRounds:
			s.recordProof(false)
			return nil, false, nil
		case ingesterapi.StoredInterval(mint) < s.proof.knownFrom, s.f.mismatches.paused(s.proofKey()):
			return nil, false, nil
		}
		if err := s.addRound(ctx); err != nil {
			return nil, false, err
		}
	}
	return nil, false, nil
}

// addRound sends Plan calls to a quorum of zones, and adds the responses to the proof.
func (s *session) addRound(ctx context.Context) error {
	if n := len(s.proof.rounds); n > 0 {
		stopWaiting := readcost.Of(ctx).Wait(readcost.Ingesters)
		select {
		case <-time.After(time.Duration(n) * proofDelay):
		case <-ctx.Done(): // The calls report it.
		}
		stopWaiting()
	}

	got, err := gatherInSession(ctx, s, request[zoneproof.Response]{
		op: "plan", lightweight: true,
		call: func(ctx context.Context, m member) (zoneproof.Response, error) {
			held, err := m.Plan(ctx, s.tenantID, s.view, s.mint, s.maxt)
			if err == nil {
				err = s.check(m, held)
			}
			return m.planned(held), err
		},
	})
	if err != nil {
		return err
	}
	s.proof.rounds = append(s.proof.rounds, got.responses)
	s.proof.abandoned = s.hasOtherZone(got.zones)
	return nil
}

// proofKey identifies the queries of the tenant that have a time range of similar length. It differs from the hash
// of a selector without matchers.
func (s *session) proofKey() uint64 { return ^selectorHash(s.tenantID, s.mint, s.maxt, nil) }

// recordProof records the first outcome of the session.
func (s *session) recordProof(proven bool) {
	if !s.proof.recorded {
		s.proof.recorded = true
		s.f.mismatches.record(s.proofKey(), proven, proofPause)
	}
}

// memberOf returns the ingester that has sent a response. Its zone is confirmed; see request.confirmed.
func (s *session) memberOf(r zoneproof.Response) member {
	return member{Member: s.f.members.Member(r.Ingester), entry: r.Ingester, maxEpoch: math.MaxUint64, zone: r.Zone}
}

// planned returns the response of m to a Plan call.
func (m member) planned(held ingesterapi.Coverage) zoneproof.Response {
	return zoneproof.Response{Zone: m.zone, Ingester: m.entry, Held: held}
}
