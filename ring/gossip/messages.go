package gossip

import (
	"encoding/binary"
	"encoding/json"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// retransmitMult is memberlist's RetransmitMult, which scales how often a member retransmits a
	// gossip update. With the default of 4, a member of a six-member cluster missed one in a few
	// hundred updates until the next heartbeat.
	retransmitMult = 6
	// tagBytes is the size of the cluster ID hash that precedes each gossip message.
	tagBytes = 8
	// packetOverhead is an upper bound for the bytes that memberlist adds to a message for
	// encryption and the compound header. It excludes the label.
	packetOverhead = 64
)

// message is a gossip message. On the wire, it is JSON preceded by a hash of the cluster ID.
type message struct {
	// Entries holds one updated ring entry, or all entries in a full state exchange.
	Entries []receivedEntry `json:"entries,omitempty"`
	// Record is the membership record. Only a full state exchange has it.
	Record *record.Record `json:"record,omitempty"`
	// Tenant and Version announce a new version of a tenant's manifest.
	Tenant  string `json:"tenant,omitempty"`
	Version uint64 `json:"version,omitempty"`
}

// receivedEntry is a ring entry or the error from decoding it. An entry that is corrupt, or written
// by a newer version, does not invalidate the other entries of the message.
type receivedEntry struct {
	ring.Entry

	err error
}

func (r *receivedEntry) UnmarshalJSON(data []byte) error {
	r.err = r.Entry.UnmarshalJSON(data)
	return nil
}

// messagePrefix returns the hash with which every gossip message starts. Members drop messages with a
// different value, which keeps clusters and protocol versions separate.
func (c *clusterIdentity) messagePrefix() uint64 { return xxhash.Sum64String(c.ClusterTag()) }

func (c *clusterIdentity) encode(m message) []byte {
	data, err := json.Marshal(m)
	if err != nil {
		c.log.Error("encoding a gossip message failed", "err", err)
		return nil
	}
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, tagBytes+len(data)), c.messagePrefix()), data...)
}

// decode parses a gossip message. If the message is malformed or from another cluster, decode
// counts it as dropped and returns false.
func (c *clusterIdentity) decode(msg []byte) (m message, ok bool) {
	reason := reasonCluster
	if len(msg) >= tagBytes && binary.BigEndian.Uint64(msg) == c.messagePrefix() {
		if json.Unmarshal(msg[tagBytes:], &m) == nil {
			return m, true
		}
		reason = reasonMalformed
	}
	c.metrics.dropped.WithLabelValues(reason).Inc()
	return m, false
}

// delegate implements memberlist's callback interfaces for a Node. All of its input comes from the
// network.
type delegate struct{ n *Node }

// NotifyMsg implements memberlist.Delegate. It handles one gossip message.
func (d *delegate) NotifyMsg(msg []byte) { d.n.receive(msg) }

// GetBroadcasts implements memberlist.Delegate. It returns the pending messages that fit into one
// packet.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.n.queue.fill(overhead, limit)
}

// LocalState implements memberlist.Delegate.
func (d *delegate) LocalState(bool) []byte { return d.n.LocalState() }

// MergeRemoteState implements memberlist.Delegate. It merges the ring table of another member.
func (d *delegate) MergeRemoteState(state []byte, _ bool) { d.n.receive(state) }

// receive handles a gossip message from another member.
func (n *Node) receive(msg []byte) {
	if m, ok := n.decode(msg); ok {
		n.receiveManifest(m.Tenant, m.Version)
		n.receiveEntries(m)
	}
}

// LocalState returns the encoded ring table and membership record, which another member can pass to
// Node.MergeRemoteState.
func (t *memberTable) LocalState() []byte {
	t.mtx.Lock()
	entries, rec := t.table.Entries(), t.record
	t.mtx.Unlock()
	m := message{Entries: make([]receivedEntry, len(entries)), Record: rec}
	for i, e := range entries {
		m.Entries[i].Entry = e
	}
	return t.cluster.encode(m)
}

// receiveEntries merges the ring entries and the record of a message.
func (t *memberTable) receiveEntries(m message) {
	t.mtx.Lock()
	defer t.mtx.Unlock()
	if t.stopped {
		return
	}
	now := t.now()
	for i := range m.Entries {
		e := &m.Entries[i].Entry
		switch {
		case m.Entries[i].err != nil || e.ID() == "": // A JSON null decodes as an entry without an ID.
			t.metrics.dropped.WithLabelValues(reasonMalformed).Inc()
			continue
		case e.ID() == t.instance.ID:
			t.receiveOwnEntry(e)
		case ring.Expired(e, now):
			continue
		}
		t.merge(*e)
	}
	t.mergeRecord(m.Record) // The entries come first, because they have the addresses of new disks.
}

// broadcast queues a ring entry for gossip, replacing any queued entry of the same instance.
// isChange must be false for a plain heartbeat and true for any other update. In a large cluster,
// entries with isChange set are sent first.
func (t *memberTable) broadcast(e ring.Entry, isChange bool) {
	msg := t.cluster.encode(message{Entries: []receivedEntry{{Entry: e}}})
	if len(msg) > maxPacketBytes-len(t.cfg.ClusterLabel)-packetOverhead {
		// The entry still spreads through full state exchanges.
		t.metrics.dropped.WithLabelValues(reasonTooLarge).Inc()
		return
	}
	t.queue.entries.QueueBroadcast(&broadcast{name: e.ID(), msg: msg})
	if isChange && t.table.Len() > maxSmallCluster {
		t.queue.changes.QueueBroadcast(&broadcast{name: e.ID(), msg: msg})
	}
}

// broadcast is a queued gossip message. A newer broadcast with the same name replaces it.
type broadcast struct {
	name string
	msg  []byte
}

var _ memberlist.NamedBroadcast = (*broadcast)(nil)

func (b *broadcast) Name() string    { return b.name }
func (b *broadcast) Message() []byte { return b.msg }
func (b *broadcast) Finished()       {}

func (b *broadcast) Invalidates(other memberlist.Broadcast) bool {
	o, ok := other.(*broadcast)
	return ok && o.name == b.name
}
