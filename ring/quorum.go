package ring

// Outcome is the result of a replicated write for one sample.
type Outcome uint8

// The outcomes of a write. Only Undecided can change when more replicas respond.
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

// QuorumOutcome returns the outcome of writing one sample to the given number of replicas. The
// counts are the replicas that stored the sample, rejected it permanently, failed or were
// unreachable (transient), and have not responded yet (pending). Replicas in none of these counts
// are treated as transient failures.
//
// A sample that fewer than a quorum stored is Rejected only if a quorum gave a final response. As a
// result, an invalid sample does not block the client until a failed zone recovers, and a missing
// response is never treated as a rejection. The outcome is decided as soon as no further response
// can change it.
func QuorumOutcome(stored, rejected, transient, pending, replicas, quorum int) Outcome {
	pending = min(max(pending, 0), replicas-stored-rejected-transient)
	switch {
	case stored >= quorum:
		return Stored
	case stored+rejected+pending < quorum:
		return NoQuorum
	case stored+pending >= quorum:
		return Undecided // The pending replicas can still complete a quorum.
	case stored+rejected >= quorum:
		return Rejected
	default:
		return Undecided
	}
}
