package tiered

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/incomplete"
)

// gapLogInterval is the minimum time between two log lines about gaps with the same outcome.
const gapLogInterval = 10 * time.Second

// These are the values of the "outcome" label of duramen_querier_incomplete_reads_total.
const (
	gapWarned     = "warned"
	gapContinued  = "continued"
	gapUnverified = "unverified"
	gapAllowed    = "allowed"
	gapRejected   = "rejected"
)

// checkWarnings applies the rule for incomplete data to the warnings of a read. All series and
// labels of a Querier pass through it. It records the gaps in the attempt, and returns an error unless the caller
// or the tenant accepts them.
//
// Every warning counts as a gap, so a new warning cannot bypass the rule.
func (q *Querier) checkWarnings(ctx context.Context, warnings annotations.Annotations) error {
	if len(warnings) == 0 {
		return nil
	}
	var gap error // the gap to report; a known cause takes precedence over an unread manifest
	for _, text := range slices.Sorted(maps.Keys(warnings)) {
		w := warnings[text]
		if !incomplete.IsWarning(text) {
			w = incomplete.Warning("samples", "of a storage warning: "+text)
		}
		q.attempt.Gaps.Add(w)
		if gap == nil || !errors.Is(w, errLossUnknown) {
			gap = w
		}
	}

	outcome := q.gapOutcome(gap)
	if q.reportedOutcome != outcome {
		q.reportedOutcome = outcome
		q.storage.reportGap(ctx, q.tenantID, outcome, gap)
	}
	if outcome != gapRejected {
		return nil
	}
	return errkind.New(errkind.Unavailable, "tenant %s: %w; this API cannot return warnings, so it returns the "+
		"available samples only if the limit allow_incomplete_reads is set", q.tenantID, gap)
}

func (q *Querier) gapOutcome(gap error) string {
	switch caller := q.attempt.Caller; {
	case caller.CarriesWarnings:
		return gapWarned
	case caller.AcceptsGaps && errors.Is(gap, errLossUnknown):
		return gapUnverified // It raises no alert, because the bucket outage has its own.
	case caller.AcceptsGaps:
		return gapContinued
	case q.storage.limits.For(q.tenantID).AllowIncompleteReads:
		return gapAllowed
	}
	return gapRejected
}

// reportGap counts a read with a gap, and logs it unless its client receives the warning.
func (s *Storage) reportGap(ctx context.Context, tenantID, outcome string, gap error) {
	s.metrics.incomplete.WithLabelValues(outcome).Inc()
	if throttle := s.gapLogs[outcome]; throttle != nil {
		throttle.Do(func() {
			s.log.WarnContext(ctx, "read is incomplete", "tenant", tenantID, "outcome", outcome, "warning", gap)
		})
	}
}
