package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
)

// TestIngesterForgottenWithDataLossIsMissing checks that the inventory reports such an ingester,
// because the extent of the loss is unknown.
func TestIngesterForgottenWithDataLossIsMissing(t *testing.T) {
	missing := forgottenWithDataLoss([]ring.Entry{
		ring.MemberEntry(ring.Member{ID: "a-0"}),
		ring.ForgetEntry(ring.Tombstone{ID: "b-0"}), // All its samples are in the bucket.
		ring.ForgetEntry(ring.Tombstone{ID: "c-0", Zone: "c", LossAccepted: true}),
	})
	require.Len(t, missing, 1)
	require.Equal(t, []string{"c-0", "c"}, []string{missing[0].Member, missing[0].Zone})
}
