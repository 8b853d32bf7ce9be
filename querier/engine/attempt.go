package engine

import (
	"errors"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// attempt is the state of one execution of a query.
type attempt struct {
	tiered.Attempt

	large bool // true if the attempt runs in a large slot
	// fallback is the reason why the attempt must not use arrays after an earlier attempt did, or empty.
	// With array.ReasonStartTimestamps, the Prometheus engine uses start timestamps even without the limit.
	fallback string
	// sumsDeltas is true if the query is the result of delta.Rewrite.
	sumsDeltas bool
	// usedArrays is set by an attempt that the Prometheus engine could repeat without arrays.
	usedArrays bool
}

// failure describes how an attempt ended.
type failure struct {
	err error

	memoryLimited bool // true if the query has a memory limit, so that a large slot can help
	canceled      bool // true if the context of the query is done
	responded     bool // true if a part of the response has been sent
}

// restartReason is the reason for a new attempt.
type restartReason int

const (
	noRestart restartReason = iota
	restartRollupValues
	restartRollupUnreadable
	restartForDeltas
	restartWithoutArrays
	restartLargeSlot
	restartMissingBlock
	restartInterrupted
)

// nextAttempt returns the attempt that follows the failure of a. If there is none, it returns the error of the
// query. It is pure.
func nextAttempt(a *attempt, f failure) (*attempt, restartReason, error) {
	cause := Cause(f.err)
	rollups, rawReason := a.Rollups.Avoid(cause)
	fallback, engineCanHelp := needsFallback(f.err)
	next := &attempt{large: a.large, fallback: a.fallback, sumsDeltas: a.sumsDeltas, Attempt: tiered.Attempt{
		Caller: a.Caller, Piece: a.Piece, FreshManifest: a.FreshManifest, Rollups: rollups,
	}}

	// Rollups come first, because their errors also match later cases.
	reason := noRestart
	switch {
	case f.responded:
	case rawReason == tiered.RawUnreadable:
		reason = restartRollupUnreadable
	case rawReason != "":
		reason = restartRollupValues
	case a.RejectsDeltas && !a.sumsDeltas && (fallback == array.ReasonDeltas || errors.Is(cause, delta.ErrFound)):
		reason, next.sumsDeltas = restartForDeltas, true
	case a.IgnoresStartTimestamps && errors.Is(cause, samplemerge.ErrStartTimestamps):
		reason, next.fallback = restartWithoutArrays, array.ReasonStartTimestamps
	case a.usedArrays && engineCanHelp:
		reason, next.fallback = restartWithoutArrays, fallback
	case f.memoryLimited && !a.large && isTooLarge(f.err):
		reason, next.large = restartLargeSlot, true
	case f.canceled: // The cases above hide an internal error, so their next attempt reports the cancellation.
	case errors.Is(cause, tiered.ErrRetry):
		reason, next.Interrupted = restartInterrupted, true
	case isBlockMissing(f.err) && !a.FreshManifest:
		reason, next.FreshManifest = restartMissingBlock, true
	}
	if reason == noRestart {
		return nil, noRestart, f.err
	}

	restarts, err := a.reached().Next(cause)
	if errors.Is(err, cause) {
		err = f.err // The Prometheus API derives the type of an error from its wrapper.
	}
	if err != nil {
		return nil, noRestart, err
	}
	next.Restarts = restarts
	return next, reason, nil
}

// reached returns the restarts up to a, including the restarts of its parts.
func (a *attempt) reached() tiered.Restarts {
	reached := a.Restarts
	reached.Include(a.Reached)
	return reached
}
