package gossip

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The entries of similar members often have the same length.
func TestQueueKeepsMessagesOfEqualLength(t *testing.T) {
	q := newQueues(func() int { return 5 })
	for _, round := range []string{"1", "2", "3"} {
		q.entries.QueueBroadcast(&broadcast{name: "a", msg: []byte("a0")})
		require.Len(t, q.fill(0, maxPacketBytes), 1)

		a, b := []byte("a"+round), []byte("b"+round)
		q.entries.QueueBroadcast(&broadcast{name: "a", msg: a})
		q.entries.QueueBroadcast(&broadcast{name: "b", msg: b})
		for range retransmitMult {
			require.ElementsMatch(t, [][]byte{a, b}, q.fill(0, maxPacketBytes))
		}
		require.Empty(t, q.fill(0, maxPacketBytes))
	}
}
