package ruler

import (
	"time"

	v1 "github.com/prometheus/prometheus/web/api/v1"
)

// GroupState is the evaluation state of a rule group, as reported by the ruler that owns the group.
// It is sent between processes as JSON.
type GroupState struct {
	// Ruler identifies the instance that reported the state. It is set by the receiver.
	Ruler     string `json:"ruler,omitempty"`
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Version is the version of the tenant's rule set that is being evaluated.
	Version uint64 `json:"version"`
	// EvaluatedUpTo is the time of the last completed evaluation, or the zero time if there has
	// been none.
	EvaluatedUpTo time.Time `json:"evaluated_up_to,omitzero"`
	// BehindSeconds is how long the oldest pending evaluation has been due, or 0 if no evaluation
	// is due.
	BehindSeconds float64 `json:"behind_seconds,omitempty"`
	// Waiting is the reason why evaluations are paused during or after a write outage. It is empty
	// if they are not paused.
	Waiting string `json:"waiting,omitempty"`
	// LoadError is the reason why the newest version is not loaded. Rules is then empty or describes an
	// older version.
	LoadError string `json:"load_error,omitempty"`
	// Missed lists the most recent ranges of skipped evaluations, oldest first.
	Missed         []Missed    `json:"missed,omitempty"`
	LastEvaluation time.Time   `json:"last_evaluation,omitzero"`
	EvaluationTime float64     `json:"evaluation_seconds"`
	Rules          []RuleState `json:"rules"`
}

// Missed is a range of consecutive evaluations of a rule group that were skipped because they could
// not run in time.
type Missed struct {
	From        time.Time `json:"from"`
	To          time.Time `json:"to"` // last skipped evaluation time, inclusive
	Evaluations int       `json:"evaluations"`
	Reason      string    `json:"reason"`
}

// RuleState is the evaluation state of one rule. Its index in GroupState.Rules equals the rule's
// index in the group's definition.
type RuleState struct {
	// Name and Query describe the rule that is being evaluated, which may be older than the stored
	// definition.
	Name           string    `json:"name"`
	Query          string    `json:"query"`
	Health         string    `json:"health"` // as in Prometheus: ok, err or unknown
	LastError      string    `json:"last_error,omitempty"`
	LastEvaluation time.Time `json:"last_evaluation,omitzero"`
	EvaluationTime float64   `json:"evaluation_seconds"`
	// State and Alerts are set only for alerting rules. State is unknown, inactive, pending or
	// firing. The alerts may be shared, so callers must not modify them.
	State  string      `json:"state,omitempty"`
	Alerts []*v1.Alert `json:"alerts,omitempty"`
}
