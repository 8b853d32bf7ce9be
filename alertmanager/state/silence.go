package state

import (
	"time"

	"github.com/prometheus/alertmanager/pkg/labels"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// Results of Silence.StateAt, as the Alertmanager API names them.
const (
	Pending = "pending"
	Active  = "active"
	Expired = "expired"
)

// Matcher is a label matcher that has not been compiled.
type Matcher struct {
	Type  labels.MatchType `json:"type"`
	Name  string           `json:"name"`
	Value string           `json:"value"`
}

// IsRegex reports whether Value is a regular expression.
func (m Matcher) IsRegex() bool {
	return m.Type == labels.MatchRegexp || m.Type == labels.MatchNotRegexp
}

// Silence mutes the matching alerts for a time. The matchers of an ID never change.
type Silence struct {
	// Matchers is empty in a tombstone, which is what remains of an old silence that was ended early.
	Matchers    []Matcher      `json:"matchers,omitempty"`
	StartsAt    time.Time      `json:"startsAt"`
	EndsAt      time.Time      `json:"endsAt"`
	CreatedBy   string         `json:"createdBy,omitempty"`
	Comment     string         `json:"comment,omitempty"`
	Annotations model.LabelSet `json:"annotations,omitempty"`
	UpdatedAt   time.Time      `json:"updatedAt"`
	// KeepUntil is the latest EndsAt of any version. Without a record until then, an old copy, such as the
	// disk of a replica that was down, would bring the silence back.
	KeepUntil time.Time `json:"keepUntil"`
	// Steps and CompiledBytes are the cost of the matchers. See package regexcost.
	Steps         int   `json:"steps,omitempty"`
	CompiledBytes int64 `json:"compiledBytes,omitempty"`
}

// StateAt returns Pending, Active or Expired.
func (s *Silence) StateAt(t time.Time) string {
	switch {
	case !t.Before(s.EndsAt):
		return Expired
	case t.Before(s.StartsAt):
		return Pending
	}
	return Active
}

// IsTombstone reports whether the record exists only to replace older versions.
func (s *Silence) IsTombstone() bool { return len(s.Matchers) == 0 }

// Matters reports whether the silence can still affect a notification, including a late one.
func (s *Silence) Matters(now time.Time) bool {
	return !s.IsTombstone() && now.Sub(s.EndsAt) < MaxLateness
}

// Compile returns the compiled matchers. The caller must have bounded their cost.
func (s *Silence) Compile() (labels.Matchers, error) {
	compiled := make(labels.Matchers, len(s.Matchers))
	for i, m := range s.Matchers {
		var err error
		if compiled[i], err = labels.NewMatcher(m.Type, m.Name, m.Value); err != nil {
			return nil, err
		}
	}
	return compiled, nil
}

// Bytes estimates the size of the record, in memory or as JSON. It includes the compiled matchers, so
// that an accepted silence never lacks the memory to take effect.
func (s *Silence) Bytes() int64 {
	n := recordBytes + s.CompiledBytes + LabelBytes(s.Annotations) + rulememory.JSONBytes(s.CreatedBy, s.Comment)
	for _, m := range s.Matchers {
		n += 2*pairBytes + rulememory.JSONBytes(m.Name, m.Value)
	}
	return n
}

func (s *Silence) updated() time.Time { return s.UpdatedAt }
