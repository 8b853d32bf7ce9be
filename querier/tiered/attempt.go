package tiered

import (
	"errors"
)

// ErrRetry indicates that a response from Recent was incomplete, and that executing the query again
// may succeed. This happens if an ingester becomes unreachable during the read, or deletes blocks
// that the plan relies on. Implementations of Recent wrap ErrRetry.
var ErrRetry = errors.New("read from ingesters was interrupted")

// errOutdatedPlan indicates that ingesters have deleted local blocks that the pinned manifest
// version does not list.
var errOutdatedPlan = errors.New("retry the query")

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
