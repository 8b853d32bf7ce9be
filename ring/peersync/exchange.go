package peersync

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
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

// exchangeWith exchanges the ring with up to n of the given ingesters concurrently. It selects them at
// random among the ingesters that are not known to be unreachable. A newer record ends the other calls.
func (s *Syncer) exchangeWith(ctx context.Context, n int, ingesters []ring.Member) {
	ingesters = slices.DeleteFunc(slices.Clone(ingesters), func(m ring.Member) bool {
		return m.ID == s.self || m.Address == "" || m.State == ring.Left || s.conns.Failing(m.Address)
	})
	rand.Shuffle(len(ingesters), func(i, j int) { ingesters[i], ingesters[j] = ingesters[j], ingesters[i] })

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	epoch := s.node.Ring().Epoch()
	var calls sync.WaitGroup
	for _, m := range ingesters[:min(n, len(ingesters))] {
		calls.Go(func() {
			// After a failure, the callers retry, and CheckPeers reports the member.
			if s.Exchange(ctx, m) == nil && s.node.Ring().Epoch() > epoch {
				cancel()
			}
		})
	}
	calls.Wait()
}

// fetchPausePerMember spaces the exchanges of followRecord, whose cost grows with the size of the ring.
const fetchPausePerMember = 5 * time.Millisecond

// followRecord fetches the membership record whenever an ingester announces a newer epoch, until ctx is done.
func (s *Syncer) followRecord(ctx context.Context) {
	for {
		changed, r := s.node.Changed(), s.node.Ring()
		var pause time.Duration
		if ahead := r.Ahead(); len(ahead) > 0 {
			s.exchangeWith(ctx, 1, ahead)
			pause = time.Duration(len(r.All())) * fetchPausePerMember
		}
		if service.Wait(ctx, pause) != nil || service.WaitOrWake(ctx, syncInterval, changed) != nil {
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
			// The reports of an ingester must arrive even if only gRPC reaches it.
			r := s.node.Ring()
			s.exchangeWith(ctx, r.Quorum(), slices.DeleteFunc(slices.Clone(r.Ingesters()),
				func(m ring.Member) bool { return r.Alive(m, time.Now()) }))
			if !s.node.Isolated() {
				continue
			}
		case <-ctx.Done():
			return
		}
		r := s.node.Ring()
		s.exchangeWith(ctx, r.RF(), r.Ingesters())

		// Writes that were routed by the old ring would trigger another exchange. After a new
		// epoch, they must not wait, because fences can follow each other.
		if s.node.Ring().Epoch() == r.Epoch() && service.Wait(ctx, syncInterval) != nil {
			return
		}
	}
}
