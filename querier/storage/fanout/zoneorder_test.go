package fanout

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

// reachableMembers reports that no member is failing.
type reachableMembers struct{ Members }

func (reachableMembers) Failing(ring.Member) bool { return false }

func TestZoneWithRemovedDiskIsQueriedLast(t *testing.T) {
	withCluster(t, 3, 3, 2, func(t *testing.T, w *cluster, _ int64) {
		order := func(degraded bool) (names []string) {
			w.gossip()
			for _, z := range w.fanout.orderZones(w.seen, degraded, nil, 2).zones {
				names = append(names, z.Name)
			}
			return names
		}
		w.nextEpoch().Abandon(w.member("a1").disk(), 0)
		require.Equal(t, []string{"zone-b", "zone-c"}, order(false))
		require.Equal(t, []string{"zone-b", "zone-c", "zone-a"}, order(true))
		w.member("a1").leave()
		require.Equal(t, []string{"zone-a", "zone-b", "zone-c"}, order(false), "the local zone comes first again")
	})
}

func TestAvoidRemovesExpiredEntries(t *testing.T) {
	f := New(nil, reachableMembers{}, "", time.Now, slog.New(slog.DiscardHandler), nil)
	faketime.Test(t, func(t *testing.T) {
		f.avoidedSince["expired"] = time.Now().Add(-avoidDuration)
		f.avoid("a-0")
		f.avoid("b-0")
		require.Equal(t, map[string]time.Time{"a-0": time.Now(), "b-0": time.Now()}, f.avoidedSince)
	})
}
