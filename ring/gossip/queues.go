package gossip

import (
	"sync/atomic"

	"github.com/hashicorp/memberlist"
)

// queues holds the messages that wait to be gossiped. It is safe for concurrent use.
//
// In a large cluster there are more messages than fit into packets. There are therefore three
// queues, so that one type of message cannot delay another. They hold heartbeats, changes of a
// member's state, and notifications that a tenant's list of blocks has changed.
type queues struct {
	entries   *memberlist.TransmitLimitedQueue // the newest entry of each member
	changes   *memberlist.TransmitLimitedQueue // copies of the entries that change the placement
	manifests *memberlist.TransmitLimitedQueue
	packets   atomic.Uint32
}

func newQueues(members func() int) *queues {
	queue := func() *memberlist.TransmitLimitedQueue {
		q := &memberlist.TransmitLimitedQueue{RetransmitMult: retransmitMult, NumNodes: members}
		// memberlist 0.7.0 restarts its message IDs whenever the queue is empty, even in the middle of
		// replacing or sending a message. A later message with the same ID and length then overwrites that
		// message. This placeholder fits into no packet, so the queue is never empty.
		q.QueueBroadcast(&broadcast{msg: make([]byte, maxPacketBytes+1)})
		return q
	}
	return &queues{entries: queue(), changes: queue(), manifests: queue()}
}

// fill returns as many queued gossip messages as fit into one packet. limit is the packet size and
// overhead is the extra size per message, both in bytes. The queues take turns going first, so that
// no queue starves.
func (q *queues) fill(overhead, limit int) (messages [][]byte) {
	// Changes of a member's state go first in half of the packets. Notifications of new manifest
	// versions go first in one packet of eight.
	order := []*memberlist.TransmitLimitedQueue{q.entries, q.manifests}
	switch packet := q.packets.Add(1); {
	case packet%2 == 0:
		order = []*memberlist.TransmitLimitedQueue{q.changes, q.entries, q.manifests}
	case packet%8 == 1:
		order = []*memberlist.TransmitLimitedQueue{q.manifests, q.entries}
	}
	for _, queue := range order {
		for _, msg := range queue.GetBroadcasts(overhead, limit) {
			messages = append(messages, msg)
			limit -= overhead + len(msg)
		}
	}
	return messages
}
