package peersync

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

// exchangeTimeout bounds how long one member may take to return its ring.
const exchangeTimeout = 2 * time.Second

// Exchange sends the local ring to a member and merges the ring that the member returns.
func (s *Syncer) Exchange(ctx context.Context, m ring.Member) error {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	remote, err := s.exchange(ctx, s.conns, m.Address, s.node.LocalState())
	if err == nil {
		s.node.MergeRemoteState(remote)
	}
	return err
}

// exchangeWith updates the local ring over gRPC by exchanging ring entries with the given
// ingesters. It tries the reachable ones in random order, and stops once a quorum of them has
// responded.
func (s *Syncer) exchangeWith(ctx context.Context, ingesters []ring.Member) {
	responses := 0
	ingesters = slices.DeleteFunc(slices.Clone(ingesters),
		func(m ring.Member) bool { return s.conns.Failing(m.Address) })
	rand.Shuffle(len(ingesters), func(i, j int) { ingesters[i], ingesters[j] = ingesters[j], ingesters[i] })
	for _, m := range ingesters {
		if m.Identity() != s.node.Identity() && s.Exchange(ctx, m) == nil {
			responses++
		}
		if responses == s.node.Ring().Quorum() || ctx.Err() != nil {
			return
		}
	}
}

// gossipCheckInterval is how often refreshMembers checks for ingesters from which no gossip
// arrives.
const gossipCheckInterval = 30 * time.Second

// refreshMembers synchronizes the ring with ingesters over gRPC whenever gossip appears not to
// work. It does so if:
//   - a write reached a different ingester than intended,
//   - the write path reports that the ring seems outdated, or
//   - no gossip has arrived from some ingesters for a long time.
func (s *Syncer) refreshMembers(ctx context.Context, misdirected, stale <-chan struct{}) {
	gossipCheck := time.NewTicker(gossipCheckInterval)
	defer gossipCheck.Stop()

	for {
		select {
		case <-misdirected:
		case <-stale:
		case <-gossipCheck.C:
			s.exchangeWith(ctx, s.node.StaleIngesters())
			if !s.node.Isolated() {
				continue
			}
		case <-ctx.Done():
			return
		}
		s.exchangeWith(ctx, s.node.Ring().Ingesters())

		// Writes that were routed by the old ring would trigger another exchange.
		if service.Wait(ctx, syncInterval) != nil {
			return
		}
	}
}
