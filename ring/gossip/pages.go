package gossip

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// RingPage is the response of GET /ring.
type RingPage struct {
	// Self is the instance ID of the member that served the request.
	Self              string       `json:"self"`
	Version           string       `json:"version"`
	ReplicationFactor int          `json:"replication_factor"`
	Quorum            int          `json:"quorum"`
	Problems          []string     `json:"problems"`
	Members           []RingMember `json:"members"`
	// Record is the membership record, and Waits describes its pending changes.
	Record *record.Record `json:"record"`
	Waits  []string       `json:"waits,omitempty"`
}

// RingMember is a member's ring entry together with values derived from the whole ring.
type RingMember struct {
	ring.Member

	// EffectiveZone is the configured zone or, if there is none, the virtual zone derived from the
	// ordinal.
	EffectiveZone string `json:"effective_zone,omitempty"`
	Alive         bool   `json:"alive"`
	// HeartbeatAge is the time in seconds since the member's last heartbeat arrived.
	HeartbeatAge float64 `json:"heartbeat_age_seconds"`
	// Share is the fraction of all series, from 0 to 1, that the member stores.
	Share float64 `json:"ownership"`
	// ClockSkew is how many seconds the member's clock is ahead of this process's clock. It is 0 if
	// the skew is within tolerance.
	ClockSkew float64 `json:"clock_skew_seconds"`
	// NotForgotten lists the reasons why an unreachable ingester cannot be removed from the ring
	// automatically.
	NotForgotten []string `json:"not_forgotten,omitempty"`
}

// RingPage returns the data for the ring status page, which shows the ring as this member sees it.
func (n *Node) RingPage() RingPage {
	now, r := n.now(), n.Ring()
	page := RingPage{
		Self: n.instance.ID, Version: fmt.Sprintf("%016x", r.Version()), ReplicationFactor: r.RF(), Quorum: r.Quorum(),
		Problems: append([]string{}, n.Problems()...), Members: []RingMember{}, Record: r.Record(), Waits: r.Waits(),
	}
	for _, member := range r.All() {
		m := RingMember{
			Member:        member,
			EffectiveZone: r.ZoneOf(member),
			Alive:         r.Alive(member, now),
			HeartbeatAge:  max(0, now.Sub(time.UnixMilli(member.Seen)).Seconds()),
			ClockSkew:     n.skew(&member).Seconds(),
		}
		if m.Has(ring.RoleIngester) && m.State != ring.Left {
			m.Share = r.Placement("", 0).Share(m.ID)
			if d := r.Record().Find(m.StorageID); d != nil && !m.Alive {
				m.NotForgotten = r.Record().RemovalRisks(*d, r.Running)
			}
		}
		page.Members = append(page.Members, m)
	}
	return page
}

// ServeRing handles GET /ring and responds with a RingPage as JSON.
func (n *Node) ServeRing(w http.ResponseWriter, _ *http.Request) {
	errkind.WriteJSON(w, http.StatusOK, n.RingPage())
}

// MemberlistPage is the response of GET /memberlist. It describes the gossip layer below the ring.
type MemberlistPage struct {
	Name         string             `json:"name"`
	Address      string             `json:"address"`
	ClusterLabel string             `json:"cluster_label"`
	Join         []string           `json:"join"`
	Members      []MemberlistMember `json:"members"`
	// Missing lists the last known addresses of ring members that gossip currently does not reach.
	Missing []MemberlistMember `json:"missing"`
}

// MemberlistMember describes one gossip node in the response of GET /memberlist. An instance
// appears as a new node after each restart.
type MemberlistMember struct {
	Name     string `json:"name"`
	Instance string `json:"instance"`
	Address  string `json:"address"`
	Self     bool   `json:"self"`
}

// MemberlistPage returns the state of gossip as this member sees it.
func (n *Node) MemberlistPage() MemberlistPage {
	page := MemberlistPage{
		Name:         n.name,
		ClusterLabel: n.cfg.ClusterLabel,
		Join:         append([]string{}, n.cfg.Join...),
		Members:      []MemberlistMember{},
		Missing:      []MemberlistMember{},
	}
	if n.list.Load() == nil {
		return page
	}

	page.Address = n.address
	seen := map[string]bool{}
	for _, node := range n.nodes.all() {
		seen[node.Address()] = true
		page.Members = append(page.Members, MemberlistMember{
			Name: node.Name, Instance: instanceOf(node.Name), Address: node.Address(), Self: node.Name == n.name,
		})
	}
	slices.SortFunc(page.Members, func(a, b MemberlistMember) int { return cmp.Compare(a.Name, b.Name) })

	peers := n.knownPeers()
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if at := peers[id]; !seen[at] {
			page.Missing = append(page.Missing, MemberlistMember{Instance: id, Address: at})
		}
	}
	return page
}

// ServeMemberlist handles GET /memberlist and responds with a MemberlistPage as JSON.
func (n *Node) ServeMemberlist(w http.ResponseWriter, _ *http.Request) {
	errkind.WriteJSON(w, http.StatusOK, n.MemberlistPage())
}
