package tiered

import (
	"errors"
)

// ErrRetry means that an answer of Recent ended before it was whole, and that a query which is carried out again may get a
// whole one: a member was lost on the way, or has deleted since the plan what the plan counts on. Recent wraps it.
var ErrRetry = errors.New("the answer about recent samples broke off")

// errOldPlan means that ingesters have deleted what the manifest of the plan does not list.
var errOldPlan = errors.New("try again")

// MaxAttempts limits how often a query is executed or planned. Even a second plan is rare.
const MaxAttempts = 5

// Attempt describes one execution of a query. The caller creates a new Attempt for each retry.
type Attempt struct {
	// Number starts at 1. Querier.Plan increments it each time it replaces an outdated plan.
	Number int
	// FreshManifest requires a manifest that is refreshed from the bucket for this attempt.
	FreshManifest bool
	// Interrupted is true if the previous attempt failed with ErrRetry.
	Interrupted bool
}
