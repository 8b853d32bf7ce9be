package tiered

import (
	"context"
	"errors"
	"time"
)

// ErrRetry indicates that a response from the ingesters was incomplete, and that executing the
// query again may succeed. This happens if an ingester becomes unreachable during the read, or
// deletes local blocks that the query needs. Implementations of the [Recent] interface, which reads
// from ingesters, wrap this error.
var ErrRetry = errors.New("read from ingesters was interrupted")

// errOutdatedPlan means that a query must restart with a newer manifest (the tenant's list of
// blocks). An ingester has uploaded a block and deleted its local copy, but the query's manifest is
// too old to list that block.
var errOutdatedPlan = errors.New("the query used an outdated list of blocks and must be retried")

// MaxAttempts is the maximum number of attempts for one query. Most queries need only one. Both
// kinds of retry count as an attempt: planning the query again with a reloaded list of blocks, and
// running the whole query again.
const MaxAttempts = 5

// Attempt describes one execution of a query. The caller creates a new Attempt each time it retries
// the query.
type Attempt struct {
	// Number starts at 1. Querier.Plan increments it each time it replaces an outdated plan.
	Number int
	// FreshManifest requires a manifest that is refreshed from the bucket for this attempt.
	FreshManifest bool
	// Interrupted is true if the previous attempt failed with ErrRetry.
	Interrupted bool
	// Caller is the same for all attempts of a query.
	Caller Caller
}

// Caller describes the origin of a query to a ReplicatedRecent. The zero value is always safe.
type Caller struct {
	// Began is the result of time.Now when this process received the query. The result must contain
	// all samples that were acknowledged earlier. The zero time stands for the time of each read.
	Began time.Time
	// Rule is true for a rule evaluation, which may wait briefly to share requests with other rules.
	Rule bool
	// CarriesWarnings is true if the client receives the warnings of the query.
	CarriesWarnings bool
}

type callerKey struct{}

// CallerOf returns the Caller of the query that opens a querier of a ReplicatedRecent with ctx.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}
