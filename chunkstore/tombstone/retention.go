package tombstone

import (
	"iter"
	"math"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/tenant"
)

// retention is retention by selector at one point in time. The zero value hides nothing.
type retention struct {
	rules *tenant.RetentionRules
	now   int64
}

// WithRetention returns a set that hides the deletions of s, and the samples that have expired under the
// rules at the time now, in milliseconds since the Unix epoch. If rules is nil, the result has only the
// deletions. The caller must enforce the longest retention period by limiting the time range.
func (s *Set) WithRetention(rules *tenant.RetentionRules, now int64) *Set {
	if rules == nil && (s == nil || len(s.selectors) == 0) {
		return nil
	}
	var out Set
	if s != nil {
		out = *s
	}
	out.retention = retention{rules, now}
	return &out
}

// since returns s without its retention rules if they hide no sample at or after mint.
func (s *Set) since(mint int64) *Set {
	if s == nil || s.rules == nil || s.StageAt(mint) != nil {
		return s
	}
	return s.WithRetention(nil, 0)
}

// StageAt returns the series whose samples have expired up to and including timestamp t, or nil.
func (s *Set) StageAt(t int64) *tenant.RetentionStage {
	if s == nil {
		return nil
	}
	return s.rules.StageAt(t, s.now)
}

// Stages yields each retention stage, preceded by the timestamp before which its series have expired.
func (s *Set) Stages() iter.Seq2[int64, *tenant.RetentionStage] {
	return func(yield func(int64, *tenant.RetentionStage) bool) {
		if s == nil {
			return
		}
		for _, stage := range s.rules.Stages() {
			if !yield(s.now-stage.AgeMillis, stage) {
				return
			}
		}
	}
}

// RetentionStart returns the timestamp before which a retention rule hides the samples of a series. It
// returns math.MinInt64 for a series that has the longest retention period.
func (s *Set) RetentionStart(lset labels.Labels) int64 {
	if s == nil || s.rules == nil {
		return math.MinInt64
	}
	keep := s.rules.List()[s.rules.Find(lset)].KeepMillis
	if keep == s.rules.Longest().Milliseconds() {
		return math.MinInt64
	}
	return s.now - keep
}

// RetentionSplits reports whether a retention rule hides a part, but not all, of the closed interval
// [mint, maxt].
func (s *Set) RetentionSplits(mint, maxt int64) bool { return s.StageAt(mint) != s.StageAt(maxt) }
