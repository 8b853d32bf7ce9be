package tiered

import (
	"errors"
	"time"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
)

// ErrRetry indicates that a response from the ingesters was incomplete, and that executing the
// query again may succeed. This happens if an ingester becomes unreachable during the read, or
// deletes local blocks that the query needs. Implementations of the [Recent] interface, which reads
// from ingesters, wrap this error.
var ErrRetry = errors.New("read from ingesters was interrupted")

// errOutdatedPlan means that a query must restart with a newer manifest. An ingester has uploaded a
// block and deleted its local copy, but the query's manifest is too old to list that block.
var errOutdatedPlan = errors.New("the query used an outdated list of blocks and must be retried")

// ErrIngestersChanged accompanies the cause of a restart if the ingesters respond, but need a different plan.
// Each ingester that joins or leaves can cause such restarts, so only MaxAttempts limits them.
var ErrIngestersChanged = errors.New("the ingesters changed during the query")

const (
	// MaxAttempts limits how often a query starts the same work, for all reasons together. Most queries need one
	// attempt. A selector that is divided into 64 shards needs up to 8, and its pieces may add to them.
	MaxAttempts = 32
	// MaxTransientFailures ends a query early if ingesters keep failing. Unlike other restarts, a restart after
	// such a failure sends the same requests again, and adds load to ingesters that may be overloaded.
	MaxTransientFailures = 5
)

// Restarts counts how often work has been repeated. The zero value describes a first attempt.
//
// Some parts of a query can be repeated alone: the plan of a tenant, a leaf and a piece. A part continues the
// count of the enclosing work, and a restart of that work continues the highest count of its parts. Nested
// restarts therefore add up instead of multiplying, and independent parts do not use up each other's attempts.
type Restarts struct {
	Total int `json:"total"`
	// Transient counts the restarts after an interrupted read or an outdated plan, without ErrIngestersChanged.
	Transient int `json:"transient"`
}

// Next returns the count for a restart after the failure cause. If no attempt is left, it returns the error of
// the query. All code that repeats a query or a part of it must call Next.
func (r Restarts) Next(cause error) (Restarts, error) {
	next := Restarts{r.Total + 1, r.Transient}
	if (errors.Is(cause, ErrRetry) || errors.Is(cause, errOutdatedPlan)) && !errors.Is(cause, ErrIngestersChanged) {
		next.Transient++
	}
	switch {
	case next.Transient >= MaxTransientFailures:
		return r, cause
	case next.Total >= MaxAttempts: // The error does not wrap cause, which would request another restart.
		return r, errkind.New(errkind.Unavailable, "query failed after %d attempts: %s", MaxAttempts, cause.Error())
	}
	return next, nil
}

// Include raises r to the count that a part of the work has reached.
func (r *Restarts) Include(part Restarts) {
	r.Total, r.Transient = max(r.Total, part.Total), max(r.Transient, part.Transient)
}

// Attempt is the state of one execution of a query. The caller creates a new Attempt for each restart. The zero
// value is a first attempt. It is not safe for concurrent use.
type Attempt struct {
	// Caller and Piece are the same for all attempts of a query.
	Caller Caller
	Piece  Piece
	// Restarts is the count at the start of the attempt. Reached is the highest count of its parts.
	Restarts, Reached Restarts
	// FreshManifest requires a manifest that is refreshed from the bucket for this attempt.
	FreshManifest bool
	// Interrupted is true if the previous attempt failed with ErrRetry.
	Interrupted bool
	// IgnoresStartTimestamps is true for a PromQL evaluation without start timestamps. If a function depends on
	// them, a series from Select that has any then fails with samplemerge.ErrStartTimestamps.
	IgnoresStartTimestamps bool
	// RejectsDeltas is true for a PromQL evaluation. Select then applies delta.Reject.
	RejectsDeltas bool
	Rollups       RollupUse
	// Gaps collects the warnings about samples that may be missing from the reads of the attempt.
	Gaps annotations.Annotations
}

// Caller describes the origin of a query. The zero value is always safe.
type Caller struct {
	// Began is the result of time.Now when this process received the query. The result must contain
	// all samples that were acknowledged earlier. The zero time stands for the time of each read.
	Began time.Time
	// Rule is true for a rule evaluation, which may wait briefly to share requests with other rules.
	Rule bool
	// CarriesWarnings is true if the client receives the warnings of the query.
	CarriesWarnings bool
	// AcceptsGaps is true if the caller must continue although samples may be missing. Unless this field or
	// CarriesWarnings is true, a read with a gap fails.
	AcceptsGaps bool
}
