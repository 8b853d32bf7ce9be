package ring

// Outcome is the result of a replicated write for one sample.
type Outcome uint8

// These are the possible outcomes of writing a sample to its replicas. All outcomes except
// Undecided are final, even if more replicas respond later.
const (
	// Undecided means that more responses are needed.
	Undecided Outcome = iota
	// Stored means that a quorum of replicas stored the sample, so the write can be acknowledged.
	Stored
	// Rejected means that a quorum of replicas responded, and too many of them permanently rejected
	// the sample.
	Rejected
	// NoQuorum means that too few replicas responded. The client must retry.
	NoQuorum
)

// QuorumOutcome decides whether the replicated write of one sample has succeeded. It returns
// Undecided as long as further responses can change the outcome.
//
// The first four arguments count the replicas that stored the sample, rejected it permanently,
// failed temporarily, and have not responded yet. Any replica that is in none of these counts is
// treated as a temporary failure.
func QuorumOutcome(stored, rejected, transient, pending, replicas, quorum int) Outcome {
	pending = min(max(pending, 0), replicas-stored-rejected-transient)
	switch {
	case stored >= quorum:
		return Stored
	case stored+rejected+pending < quorum:
		return NoQuorum
	case stored+pending >= quorum:
		return Undecided // The pending replicas can still complete a quorum.
	// The sample is rejected only if a quorum gave a final response. An invalid sample thus does
	// not block the client until a failed zone recovers, and a missing response is never treated as
	// a rejection.
	case stored+rejected >= quorum:
		return Rejected
	default:
		return Undecided
	}
}
