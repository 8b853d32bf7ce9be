package gossip

import (
	"encoding/binary"
	"encoding/json"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

const (
	// retransmitMult is how often each member passes news on: this times the number of digits of the cluster's size. With 4, as is
	// memberlist's default, one of six members missed one change in some hundred until the next heartbeat.
	retransmitMult = 6
	// tagBytes is the size of the hash in front of each message.
	tagBytes = 8
	// packetOverhead bounds what memberlist puts around a message besides the label: encryption and the compound header.
	packetOverhead = 64
	// maxManifests bounds the tenants whose newest manifest is remembered.
	maxManifests = 4096
)

// message is what members tell one another, as JSON behind a hash of their cluster's identity.
type message struct {
	// Entries are one that is news or, in a full exchange, all.
	Entries []received `json:"entries,omitempty"`
	// Tenant has a manifest of this version.
	Tenant  string `json:"tenant,omitempty"`
	Version uint64 `json:"version,omitempty"`
}

// received is an entry, or why it cannot be read: it is damaged, or of a newer version, and the others count all the same.
type received struct {
	ring.Entry

	err error
}

func (r *received) UnmarshalJSON(data []byte) error {
	r.err = r.Entry.UnmarshalJSON(data)
	return nil
}

// tag is 0 while no identity is known: then only members understand that know none either.
func (n *Node) tag() uint64 {
	if id := n.Cluster(); id != "" {
		return xxhash.Sum64String(id)
	}
	return 0
}

func (n *Node) encode(m message) []byte {
	data, err := json.Marshal(m)
	if err != nil {
		n.log.Error("gossip not encoded", "err", err)
		return nil
	}
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, tagBytes+len(data)), n.tag()), data...)
}

// decode returns a message, or false for one that is another cluster's or damaged, which is counted.
func (n *Node) decode(msg []byte) (m message, ok bool) {
	reason := reasonCluster
	if len(msg) >= tagBytes && binary.BigEndian.Uint64(msg) == n.tag() {
		if json.Unmarshal(msg[tagBytes:], &m) == nil {
			return m, true
		}
		reason = reasonMalformed
	}
	n.metrics.dropped.WithLabelValues(reason).Inc()
	return m, false
}

// delegate is the node as memberlist calls it. Everything that it is given came over the network.
type delegate struct{ n *Node }

// NotifyMsg implements memberlist.Delegate: it takes news.
func (d *delegate) NotifyMsg(msg []byte) { d.n.receive(msg) }

// GetBroadcasts implements memberlist.Delegate: it returns news that fit into a packet.
func (d *delegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.n.queue.fill(overhead, limit)
}

// LocalState implements memberlist.Delegate: it returns the whole table.
func (d *delegate) LocalState(bool) []byte {
	d.n.mtx.Lock()
	entries := d.n.table.Entries()
	d.n.mtx.Unlock()
	m := message{Entries: make([]received, len(entries))}
	for i, e := range entries {
		m.Entries[i].Entry = e
	}
	return d.n.encode(m)
}

// MergeRemoteState implements memberlist.Delegate: it takes the whole table of another member.
func (d *delegate) MergeRemoteState(state []byte, _ bool) { d.n.receive(state) }

// receive merges what others say.
func (n *Node) receive(msg []byte) {
	m, ok := n.decode(msg)
	if !ok {
		return
	}
	if tenant.ValidateID(m.Tenant) == nil && n.passOnManifest(m.Tenant, m.Version) && n.onManifest != nil {
		n.onManifest(m.Tenant, m.Version)
	}
	n.mtx.Lock()
	defer n.mtx.Unlock()
	if n.stopped {
		return
	}
	now := n.now()
	for i := range m.Entries {
		e := &m.Entries[i].Entry
		switch {
		case m.Entries[i].err != nil || e.ID() == "": // null is no entry
			n.metrics.dropped.WithLabelValues(reasonMalformed).Inc()
			continue
		case e.ID() == n.instance.ID:
			n.receiveOwnEntry(e)
		case ring.Expired(e, now):
			continue
		}
		n.merge(*e)
	}
}

// broadcast queues an entry to be passed on, in place of an older one of the instance. isChange is true if
// the entry is more than a heartbeat. In a large cluster such an entry has priority.
func (n *Node) broadcast(e ring.Entry, isChange bool) {
	msg := n.encode(message{Entries: []received{{Entry: e}}})
	if len(msg) > maxPacketBytes-len(n.cfg.ClusterLabel)-packetOverhead {
		// It still travels with full exchanges.
		n.metrics.dropped.WithLabelValues(reasonTooLarge).Inc()
		return
	}
	n.queue.entries.QueueBroadcast(&broadcast{name: e.ID(), msg: msg})
	if isChange && n.table.Len() > maxSmallCluster {
		n.queue.changes.QueueBroadcast(&broadcast{name: e.ID(), msg: msg})
	}
}

// broadcast is one message in the queue. A newer one of the same name replaces it.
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

// OnManifest has fn called with the newest manifest version of a tenant that another member has written. fn must not
// block. Call it before the service starts.
func (n *Node) OnManifest(fn func(tenantID string, version uint64)) { n.onManifest = fn }

// AnnounceManifest tells the other members that this process has written a manifest version. It does not block. A message
// can get lost: whoever relies on new versions also asks the bucket from time to time.
func (n *Node) AnnounceManifest(tenantID string, version uint64) { n.passOnManifest(tenantID, version) }

// passOnManifest tells the other members of a manifest version, unless a newer one is known, and reports whether it did.
func (n *Node) passOnManifest(tenantID string, version uint64) bool {
	n.manifestMtx.Lock()
	defer n.manifestMtx.Unlock()
	if version <= n.manifests[tenantID] {
		return false
	}
	if len(n.manifests) >= maxManifests {
		clear(n.manifests)
	}
	n.manifests[tenantID] = version
	msg := n.encode(message{Tenant: tenantID, Version: version})
	n.queue.manifests.QueueBroadcast(&broadcast{name: tenantID, msg: msg})
	return true
}
