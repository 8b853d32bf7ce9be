package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

// TestAbandonedDiskIsMissing checks that the inventory reports such a disk,
// because the extent of the loss is unknown.
func TestAbandonedDiskIsMissing(t *testing.T) {
	missing := abandonedDisks(&record.Record{Disks: []record.Disk{
		{Instance: "a-0"},
		{Instance: "b-0", Retired: 2},
		{Instance: "c-0", Zone: "c", Retired: 2, Abandoned: 3},
	}})
	require.Len(t, missing, 1)
	require.Equal(t, []string{"c-0", "c"}, []string{missing[0].Member, missing[0].Zone})
}
