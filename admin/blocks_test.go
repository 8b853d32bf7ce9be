package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
)

// TestWhoWasGivenUpIsMissed: what a forgotten ingester alone had is lost, and nobody can say what that was.
func TestWhoWasGivenUpIsMissed(t *testing.T) {
	missing := givenUp([]ring.Entry{
		ring.MemberEntry(ring.Member{ID: "a-0"}),
		ring.ForgetEntry(ring.Tombstone{ID: "b-0"}), // the bucket has everything
		ring.ForgetEntry(ring.Tombstone{ID: "c-0", Zone: "c", LossAccepted: true}),
	})
	require.Len(t, missing, 1)
	require.Equal(t, []string{"c-0", "c"}, []string{missing[0].Member, missing[0].Zone})
}
