// Package peersync keeps a ring member connected to the rest of the cluster over gRPC. Syncer.Run
// updates the connection pool when members restart or leave, and fetches the ring from ingesters if
// gossip fails to deliver it. Syncer also provides the health checks for unreachable members and
// zones. See ring/gossip for how the ring normally spreads.
package peersync

import (
	"context"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
)

// ExchangeFunc sends the encoded local ring to the member at an address and returns that member's ring.
type ExchangeFunc func(ctx context.Context, conns *grpcpool.Pool, address string, local []byte) ([]byte, error)

// Syncer keeps the connection pool and the local ring up to date. It is safe for concurrent use.
type Syncer struct {
	self     string
	node     *gossip.Node
	conns    *grpcpool.Pool
	exchange ExchangeFunc
}

// New returns a Syncer, which exchanges the local copy of the ring with other members over gRPC.
// The self argument is the instance ID of this process.
func New(self string, node *gossip.Node, conns *grpcpool.Pool, exchange ExchangeFunc) *Syncer {
	return &Syncer{self: self, node: node, conns: conns, exchange: exchange}
}

// Run keeps the connections to other members and the local copy of the ring up to date, until ctx
// is done.
//
// A signal on either channel makes Run exchange ring state with other members. The misdirected
// channel signals that a write reached the wrong ingester. The stale channel signals that an
// ingester has a different ring. Both channels may be nil.
func (s *Syncer) Run(ctx context.Context, misdirected, stale <-chan struct{}) error {
	var refresh sync.WaitGroup
	defer refresh.Wait()
	refresh.Go(func() { s.refreshMembers(ctx, misdirected, stale) })
	refresh.Go(func() { s.followRecord(ctx) })
	return s.syncConnections(ctx)
}

// Ring returns the current snapshot of the ring.
func (s *Syncer) Ring() *ring.Ring { return s.node.Ring() }

// syncInterval is the time between checks for gRPC connections to ring members that have left or
// restarted. It is also the minimum time between two ring state exchanges that are triggered by
// failed writes.
const syncInterval = time.Second

// syncConnections closes the connections to instances that have left the ring, until ctx is done.
// If a member has restarted, it resets the connection so that the reconnect does not wait for the
// backoff.
func (s *Syncer) syncConnections(ctx context.Context) error {
	epochs := map[string]uint64{}
	for {
		changed := s.node.Changed()
		addresses := map[string]bool{}
		for _, m := range s.node.Ring().All() {
			if m.State == ring.Left || m.Address == "" {
				continue
			}
			addresses[m.Address] = true
			if known, ok := epochs[m.ID]; ok && known != m.Epoch {
				s.conns.Reset(m.Address)
			}
			epochs[m.ID] = m.Epoch
		}
		s.conns.Keep(func(address string) bool { return addresses[address] })

		// Only changes of ingesters are signaled.
		if service.WaitOrWake(ctx, syncInterval, changed) != nil {
			return ctx.Err()
		}
	}
}
