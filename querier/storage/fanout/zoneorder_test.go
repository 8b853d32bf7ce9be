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

func TestZoneWithRecentlyForgottenIngesterIsQueriedLast(t *testing.T) {
	now := time.Now()
	f := New(nil, reachableMembers{}, "c", func() time.Time { return now }, slog.New(slog.DiscardHandler), nil)
	order := func(forgottenAgo time.Duration) (names []string) {
		entries := []ring.Entry{
			ring.ForgetEntry(ring.Tombstone{ID: "c-1", Zone: "c", Epoch: 1, At: now.Add(-forgottenAgo).UnixMilli()}),
		}
		for _, zone := range []string{"a", "b", "c"} {
			entries = append(entries, ring.MemberEntry(ring.Member{
				ID:    zone + "-0",
				Zone:  zone,
				Roles: []ring.Role{ring.RoleIngester},
				State: ring.Active,
				Seen:  now.UnixMilli(),
			}))
		}
		for _, z := range f.orderZones(ring.New(ring.Config{}, entries, now), 0, false, nil, 2).zones {
			names = append(names, z.Name)
		}
		return names
	}

	require.Equal(t, []string{"a", "b", "c"}, order(time.Hour))
	require.Equal(t, []string{"c", "a", "b"}, order(14*time.Hour), "the querier's own zone comes first again")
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
