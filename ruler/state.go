package ruler

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// TenantState is the evaluation state of a tenant's rules on all rulers.
type TenantState struct {
	Groups []GroupState // with GroupState.Ruler set
	// RulesLost is true if a ruler has a local copy of rules that the bucket has lost. That ruler need not own any
	// of the groups. After an upload, the field stays true until the rulers have polled the bucket.
	RulesLost bool
	// Unreachable has the sorted IDs of the rulers that did not respond. It omits dead rulers if another ruler has
	// responded, because that ruler takes over their groups and normally has its own copy of the rules.
	Unreachable []string
}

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
	// AlertsCurrentUntil is the time up to which the alerts in Rules count as current. It is normally
	// in the future. It is zero if the alerts of a rule are unknown or omitted.
	AlertsCurrentUntil time.Time `json:"alerts_current_until,omitzero"`
	// AlertsCause explains why AlertsCurrentUntil is zero or has passed. It is only text for users, and
	// may be empty.
	AlertsCause string `json:"alerts_cause,omitempty"`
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

// These are the sizes of JSON objects in bytes, without their texts.
const groupJSONBytes, ruleJSONBytes, alertJSONBytes = 460, 170, 190

// causeTooLarge is the GroupState.AlertsCause of a group whose alerts are omitted. groupJSONBytes covers it.
const causeTooLarge = "the alerts are too large to list; query ALERTS"

// JSONBytes estimates the size of the state as JSON, without its rules.
func (s *GroupState) JSONBytes() int64 {
	n := groupJSONBytes + rulememory.JSONBytes(s.Tenant, s.Namespace, s.Name, s.Waiting, s.LoadError, s.AlertsCause)
	for _, m := range s.Missed {
		n += ruleJSONBytes + rulememory.JSONBytes(m.Reason)
	}
	return n
}

// AlertsJSONBytes estimates the size of alerts as JSON.
func AlertsJSONBytes(alerts []*v1.Alert) (n int64) {
	for _, a := range alerts {
		n += alertJSONBytes + rulememory.LabelsJSONBytes(a.Labels, a.Annotations)
	}
	return n
}

// EncodeGroups returns the result of Groups as JSON of at most limit bytes. It omits the alerts of the rules
// that do not fit. The calls for one tenant run one at a time, and are charged to its account.
func (r *Ruler) EncodeGroups(ctx context.Context, tenantID string, limit int64) (json.RawMessage, error) {
	release, err := r.encodeLimiter.Acquire(ctx, admission.Request{Tenant: tenantID})
	if err != nil {
		return nil, err
	}
	defer release()

	states := r.Groups(tenantID)
	var size int64
	for i := range states {
		size += states[i].JSONBytes()
		for _, rule := range states[i].Rules {
			size += ruleJSONBytes + rulememory.JSONBytes(rule.Name, rule.Query, rule.LastError)
		}
	}
	if size > limit {
		return nil, fmt.Errorf("the state of the rules has %d bytes, which exceeds the limit of %d", size, limit)
	}

	limit = min(limit, r.opts.Accounts.Available(tenantID, memaccount.Requests)/rulememory.ResponseCopies)
	for i := range states {
		for j := range states[i].Rules {
			rule := &states[i].Rules[j]
			if n := AlertsJSONBytes(rule.Alerts); n == 0 || size+n <= limit {
				size += n
			} else {
				rule.Alerts = nil
				states[i].AlertsCurrentUntil, states[i].AlertsCause = time.Time{}, causeTooLarge
			}
		}
	}

	charge := r.opts.Accounts.NewCharge(tenantID, memaccount.Requests)
	if err := charge.Resize(rulememory.ResponseCopies * size); err != nil {
		return nil, err
	}
	defer charge.Release()
	return json.Marshal(states)
}
