package manifest

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestAnnotateComparesAndSwapsExpiredFor covers two compactors that disagree about a block's age.
// After one compactor resets ExpiredFor, the other must not continue from the old value.
func TestAnnotateComparesAndSwapsExpiredFor(t *testing.T) {
	o, _ := ownerWith(t, testBlock(0))
	update := func(was, next, want int64) {
		t.Helper()
		annotation := Annotation{ULID: ids(0)[0], WasExpiredFor: was, ExpiredFor: next}
		for range 2 {
			require.NoError(t, o.Annotate(t.Context(), "acme", annotation))
			require.Equal(t, want, current(t, o).Blocks[0].ExpiredFor)
		}
	}
	update(0, 1, 1)
	update(1, 50, 50)
	update(50, 0, 0)
	update(50, 60, 0)
	require.EqualValues(t, 4, current(t, o).Version)
}

// TestDropRequiresMinimumExpiredFor checks that a drop for retention conflicts if a block has not
// been expired for long enough.
func TestDropRequiresMinimumExpiredFor(t *testing.T) {
	o, _ := ownerWith(t, testBlock(0), testBlock(1))
	require.NoError(t, o.Annotate(t.Context(), "acme", Annotation{ULID: ids(0)[0], ExpiredFor: 5}))
	_, err := o.Swap(t.Context(), "acme", Change{Drop: ids(0, 1), ExpiredFor: 5})
	require.ErrorIs(t, err, ErrConflict)
	require.ErrorContains(t, err, "expired for only 0 ms")
	_, err = o.Swap(t.Context(), "acme", Change{Drop: ids(0), ExpiredFor: 6})
	require.ErrorIs(t, err, ErrConflict)
	_, err = o.Swap(t.Context(), "acme", Change{Drop: ids(0), ExpiredFor: 5})
	require.NoError(t, err)
	require.Equal(t, ids(1), listed(current(t, o)))
}

// TestOutputInheritsLowestExpiredFor checks that compaction neither restarts the grace period of
// expired blocks nor expires newer samples early.
func TestOutputInheritsLowestExpiredFor(t *testing.T) {
	o, _ := ownerWith(t, testBlock(0), testBlock(1), testBlock(2))
	require.NoError(t, o.Annotate(t.Context(), "acme", Annotation{ULID: ids(0)[0], ExpiredFor: 5},
		Annotation{ULID: ids(1)[0], ExpiredFor: 3}))
	_, err := o.Swap(t.Context(), "acme", Change{Add: []Block{testOutput(9, 0, 1)}, Replace: ids(0, 1)})
	require.NoError(t, err)
	require.EqualValues(t, 3, current(t, o).Blocks[0].ExpiredFor)
	_, err = o.Swap(t.Context(), "acme", Change{Add: []Block{testOutput(10, 0, 1, 2)}, Replace: ids(9, 2)})
	require.NoError(t, err)
	require.Zero(t, current(t, o).Blocks[0].ExpiredFor)
}
