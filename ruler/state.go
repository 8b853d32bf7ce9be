package ruler

import (
	"time"

	v1 "github.com/prometheus/prometheus/web/api/v1"
)

// GroupState is what the process that evaluates a group says of it. It travels between processes as JSON.
type GroupState struct {
	// Ruler is the process that says so. Whoever asked it fills that in.
	Ruler     string `json:"ruler,omitempty"`
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	// Version is that of the rules which are evaluated.
	Version uint64 `json:"version"`
	// EvaluatedUpTo is the last slot that was evaluated, the zero time before the first.
	EvaluatedUpTo time.Time `json:"evaluated_up_to,omitzero"`
	// BehindSeconds is how long the oldest slot has been due that is not evaluated; 0 when none is.
	BehindSeconds float64 `json:"behind_seconds,omitempty"`
	// Waiting is the reason why evaluations are held back during or after a write outage, if they are.
	Waiting string `json:"waiting,omitempty"`
	// Missed are slots that were given up, oldest first, the last ones only.
	Missed         []Missed    `json:"missed,omitempty"`
	LastEvaluation time.Time   `json:"last_evaluation,omitzero"`
	EvaluationTime float64     `json:"evaluation_seconds"`
	Rules          []RuleState `json:"rules"`
}

// Missed are slots in a row that could not be evaluated in time.
type Missed struct {
	From   time.Time `json:"from"`
	To     time.Time `json:"to"` // the last of them
	Slots  int       `json:"slots"`
	Reason string    `json:"reason"`
}

// RuleState is the state of one rule; its place is that of the rule in the group's definition.
type RuleState struct {
	// Name and Query are those of the rule that is evaluated, which may be older than the definition.
	Name           string    `json:"name"`
	Query          string    `json:"query"`
	Health         string    `json:"health"` // as Prometheus has it: ok, err or unknown
	LastError      string    `json:"last_error,omitempty"`
	LastEvaluation time.Time `json:"last_evaluation,omitzero"`
	EvaluationTime float64   `json:"evaluation_seconds"`
	// State and Alerts are for alerting rules: unknown, inactive, pending or firing.
	State  string      `json:"state,omitempty"`
	Alerts []*v1.Alert `json:"alerts,omitempty"`
}
