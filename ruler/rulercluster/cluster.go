// Package rulercluster connects a ruler to the other instances of a cluster. It uses the hash ring
// to decide which ruler evaluates each rule group. Through ring/memberrpc, it exchanges rule
// changes, the state of rule groups, and the status of incoming sample writes.
//
// On a single node, the local ruler evaluates every group. See ruler.Cluster for the interface that
// this package implements.
package rulercluster

import (
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
)

// Cluster implements ruler.Cluster. It also lets the rules API reach all rulers.
type Cluster struct {
	node      *gossip.Node // nil on a single node
	members   *memberrpc.Node
	storageID string

	broadcasts sync.WaitGroup // tracks the goroutines of BroadcastRulesChanged
	// unreachableSince is when all live distributors stopped responding to WriteStatus, or zero.
	unreachableSince time.Time
}

// New returns the ruler's view of the cluster. In a single-node deployment, the "node" argument is
// nil, and CreatedAt returns the timestamp in storageID, the ULID that identifies the data
// directory.
func New(node *gossip.Node, members *memberrpc.Node, storageID string) *Cluster {
	return &Cluster{node: node, members: members, storageID: storageID}
}

// Close waits for the broadcasts that are in progress. It always returns nil.
func (c *Cluster) Close() error {
	c.broadcasts.Wait()
	return nil
}

// CreatedAt implements ruler.Cluster. It returns when the cluster first started, which it takes
// from the creation time of the oldest ingester data directory.
func (c *Cluster) CreatedAt() (created time.Time) {
	if c.node == nil {
		if id, err := ulid.Parse(c.storageID); err == nil {
			created = id.Timestamp()
		}
		return created
	}
	for _, m := range c.node.Ring().Ingesters() {
		if t := time.UnixMilli(m.Registered); m.Registered > 0 && (created.IsZero() || t.Before(created)) {
			created = t
		}
	}
	return created
}

// Owns implements ruler.Cluster. A single node owns every rule group. A member that has not joined
// the ring yet owns none.
func (c *Cluster) Owns(key string) bool {
	if c.node == nil {
		return true
	}
	owner, ok := c.node.Ring().Owner(ring.RoleRuler, key)
	return ok && owner.ID == c.members.Self()
}

// EvaluatedUpTo implements ruler.Cluster.
func (c *Cluster) EvaluatedUpTo() time.Time {
	if c.node == nil {
		return time.Time{}
	}
	return c.node.Ring().EvaluatedUpTo(c.members.Self())
}

// Announce implements ruler.Cluster.
func (c *Cluster) Announce(evaluatedUpTo time.Time) {
	if c.node != nil {
		c.node.Update(func(m *ring.Member) { m.EvaluatedUpTo = evaluatedUpTo.UnixMilli() })
	}
}
