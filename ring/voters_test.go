package ring

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVotersChangeOnlyWhenAVoterLeaves(t *testing.T) {
	ids := func(members []Member) (ids []string) {
		for _, m := range ringOf(3, members...).Voters() {
			ids = append(ids, m.ID)
		}
		return ids
	}
	first := []string{ingester("a", 0).ID, ingester("b", 0).ID, ingester("c", 0).ID}
	members := cluster(4, "a", "b", "c")
	require.Equal(t, first, ids(members))
	require.Equal(t, first, ids(cluster(1, "a", "b", "c")))
	require.Equal(t, first, ids(cluster(2, "a", "b", "c", "d")))
	for _, state := range []State{Joining, ReadOnly, Leaving} {
		require.Equal(t, first, ids(change(t, members, first[1], func(m *Member) { m.State = state })), state)
	}

	successor := []string{first[0], ingester("b", 1).ID, first[2]}
	require.Equal(t, successor, ids(change(t, members, first[1], func(m *Member) { m.State = Left })))
	require.Equal(t, successor, ids(change(t, members, first[1], func(m *Member) { m.State, m.Fresh = Joining, true })))
}
