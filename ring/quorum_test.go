package ring

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestQuorumOutcomeMatchesReference compares QuorumOutcome with a reference implementation for all
// combinations of responses from up to nine replicas.
func TestQuorumOutcomeMatchesReference(t *testing.T) {
	for replicas := 1; replicas <= 9; replicas++ {
		quorum := replicas/2 + 1
		forEachResponseMix(replicas, func(stored, rejected, transient, pending int) {
			got := QuorumOutcome(stored, rejected, transient, pending, replicas, quorum)
			require.Equal(t, referenceOutcome(stored, rejected, transient, pending, quorum), got,
				"stored %d rejected %d transient %d pending %d of %d", stored, rejected, transient, pending, replicas)
		})
	}
}

func forEachResponseMix(replicas int, f func(stored, rejected, transient, pending int)) {
	for stored := 0; stored <= replicas; stored++ {
		for rejected := 0; stored+rejected <= replicas; rejected++ {
			for transient := 0; stored+rejected+transient <= replicas; transient++ {
				f(stored, rejected, transient, replicas-stored-rejected-transient)
			}
		}
	}
}

// referenceOutcome tries every possible response of the pending replicas. It returns Undecided
// unless all lead to the same outcome.
func referenceOutcome(stored, rejected, transient, pending, quorum int) Outcome {
	if stored >= quorum {
		return Stored
	}
	if pending == 0 {
		if transient == 0 || stored+rejected >= quorum {
			return Rejected
		}
		return NoQuorum
	}
	a := referenceOutcome(stored+1, rejected, transient, pending-1, quorum)
	b := referenceOutcome(stored, rejected+1, transient, pending-1, quorum)
	c := referenceOutcome(stored, rejected, transient+1, pending-1, quorum)
	if a == b && b == c {
		return a
	}
	return Undecided
}

func TestQuorumOutcomeExamples(t *testing.T) {
	for _, c := range []struct {
		stored, rejected, transient, pending int
		want                                 Outcome
	}{
		{0, 0, 0, 3, Undecided},
		{1, 0, 0, 2, Undecided},
		{2, 0, 0, 1, Stored},
		{2, 1, 0, 0, Stored},
		{2, 0, 1, 0, Stored},
		{1, 2, 0, 0, Rejected},
		{0, 3, 0, 0, Rejected},
		{1, 1, 1, 0, Rejected},  // The rejection does not wait for the unreachable replica.
		{0, 2, 1, 0, Rejected},  // Likewise.
		{0, 2, 0, 1, Rejected},  // Two rejections decide regardless of the third response.
		{1, 1, 0, 1, Undecided}, // The third replica may still store the sample.
		{1, 0, 2, 0, NoQuorum},
		{0, 1, 2, 0, NoQuorum}, // One rejection is no quorum. Other replicas may accept the sample.
		{0, 0, 2, 1, NoQuorum}, // Decided before the last response.
		{0, 0, 3, 0, NoQuorum},
	} {
		require.Equal(t, c.want, QuorumOutcome(c.stored, c.rejected, c.transient, c.pending, 3, 2), "%+v", c)
	}
	require.Equal(t, NoQuorum, QuorumOutcome(1, 0, 0, 0, 1, 2), "a replica set below quorum acknowledges nothing")
	require.Equal(t, NoQuorum, QuorumOutcome(1, 0, 0, 0, 3, 2),
		"replicas that are not counted must be treated as failed")
	require.Equal(t, Stored, QuorumOutcome(1, 0, 0, 0, 1, 1))
	require.Equal(t, Rejected, QuorumOutcome(0, 1, 0, 0, 1, 1))
}
