package rulestore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
)

func TestSetsKeepsAndReportsLostRules(t *testing.T) {
	removeAll := func(t *testing.T, s *Store) {
		require.NoError(t, s.bkt.Delete(t.Context(), buckettest.Keys(t, s.bkt, Prefix, true)...))
	}
	deleteGroups := func(t *testing.T, s *Store) { require.NoError(t, s.DeleteTenant(t.Context(), "a")) }
	purge := func(t *testing.T, s *Store) { require.NoError(t, s.Purge(t.Context(), "a")) }
	markDeleted := func(after time.Duration) func(*testing.T, *Store) {
		return func(t *testing.T, s *Store) {
			mark := tenantdeletion.Mark{DeletionTime: 1, FinishedTime: time.Now().Add(after).Unix()}
			require.NoError(t, tenantdeletion.WriteMark(t.Context(), s.bkt, "a", mark))
		}
	}
	type steps []func(*testing.T, *Store)
	for name, tt := range map[string]struct {
		steps steps
		lost  bool
	}{
		"objects removed":                   {steps{removeAll}, true},
		"objects of a reused ID removed":    {steps{markDeleted(-time.Hour), removeAll}, true},
		"groups deleted":                    {steps{deleteGroups}, false},
		"lost groups deleted":               {steps{removeAll, deleteGroups}, false},
		"tenant deleted":                    {steps{purge, markDeleted(time.Hour)}, false},
		"objects of deleted tenant removed": {steps{markDeleted(time.Hour), removeAll}, false},
	} {
		t.Run(name, func(t *testing.T) {
			bkt, dir := bucket.NewInMemory(), t.TempDir()
			start := func() *Store {
				s := newStore(bkt)
				s.EnableLocalCache(dir)
				return s
			}
			requireRules := func(s *Store, exist, lost bool) {
				t.Helper()
				sets, err := s.Sets(t.Context())
				require.NoError(t, err)
				require.Equal(t, exist, sets["a"] != nil && len(sets["a"].Groups) > 0)
				require.Equal(t, lost, s.CheckLost() != nil)
				require.Equal(t, lost, s.IsLost("a"))
				require.False(t, s.IsLost("b"))
			}
			store(t, newStore(bkt), "a", group("n", "g", "up"))
			running := start()
			requireRules(running, true, false)
			for _, step := range tt.steps {
				step(t, newStore(bkt))
			}

			for _, s := range []*Store{start(), start(), running, running} {
				requireRules(s, tt.lost, tt.lost)
			}
			store(t, newStore(bkt), "a", group("n", "new", "up"))
			requireRules(running, true, false)
		})
	}
}

func TestDeleteTenantRemovesLostRules(t *testing.T) {
	ctx, bkt := t.Context(), bucket.NewInMemory()
	store(t, newStore(bkt), "a", group("n", "g", "up"))
	ruler := newStore(bkt)
	ruler.EnableLocalCache(t.TempDir())
	groups := func() []Group {
		sets, err := ruler.Sets(ctx)
		require.NoError(t, err)
		return sets["a"].Groups
	}
	require.Len(t, groups(), 1)
	require.NoError(t, bkt.Delete(ctx, buckettest.Keys(t, bkt, Prefix, true)...))
	require.Len(t, groups(), 1)
	require.Error(t, ruler.CheckLost())

	require.NoError(t, newStore(bkt).DeleteTenant(ctx, "a"))
	require.Empty(t, groups())
	require.NoError(t, ruler.CheckLost())
}

// The new object has the version number of the lost one.
func TestRulesThatReplaceLostRulesAreRead(t *testing.T) {
	ctx, bkt := t.Context(), bucket.NewInMemory()
	writer, ruler := newStore(bkt), newStore(bkt)
	store(t, writer, "a", group("n", "old", "up"))
	_, err := ruler.Sets(ctx)
	require.NoError(t, err)

	require.NoError(t, bkt.Delete(ctx, buckettest.Keys(t, bkt, Prefix, true)...))
	store(t, newStore(bkt), "a", group("n", "new", "up"))

	sets, err := ruler.Sets(ctx)
	require.NoError(t, err)
	require.Equal(t, "new", sets["a"].Groups[0].Name)
	set, err := writer.Get(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, "new", set.Groups[0].Name)
}
