package manifest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func TestCancelKeepsErasedIntervalsDeleted(t *testing.T) {
	var blocks []Block
	for n := range 5 {
		b := testBlock(n)
		b.Writer = IngesterWriter + "0"
		blocks = append(blocks, b)
	}
	o, _ := ownerWith(t, blocks...)
	d, err := o.Delete(t.Context(), "acme", Deletion{Selectors: []string{"up"}, MinTime: hour, MaxTime: 1 << 60})
	require.NoError(t, err)
	rewrite := func(n int) error {
		output := testOutput(10+n, n)
		output.DeletedThrough = d.ID
		_, err := o.Swap(t.Context(), "acme", Change{Add: []Block{output}, Replace: ids(n), Applied: []uint64{d.ID}})
		return err
	}

	// Blocks 0 and 1 are rewritten, and nothing remains of block 3. Block 2 is untouched, and block 4
	// has no matching sample.
	require.NoError(t, rewrite(1))
	require.NoError(t, rewrite(0))
	_, err = o.Swap(t.Context(), "acme", Change{Drop: ids(3), Applied: []uint64{d.ID}})
	require.NoError(t, err)
	unmatched := testOutput(14, 4)
	unmatched.DeletedThrough = d.ID
	_, err = o.Swap(t.Context(), "acme",
		Change{Add: []Block{unmatched}, Replace: ids(4), Applied: []uint64{d.ID}, NothingErased: true})
	require.NoError(t, err)
	replica := testBlock(20) // It overlaps an erased interval, and still has the samples.
	replica.MinTime, replica.MaxTime, replica.Writer = 0, 2*hour, IngesterWriter+"1"
	_, err = o.Add(t.Context(), "acme", replica)
	require.NoError(t, err)
	require.NoError(t, o.CancelDeletion(t.Context(), "acme", d.ID))

	m := current(t, newTestOwner(o.bkt, o.now))
	require.Equal(t, []Deletion{
		{
			ID:          2,
			Selectors:   d.Selectors,
			MinTime:     hour,
			MaxTime:     4*hour - 1,
			CreatedAt:   d.CreatedAt,
			RemainderOf: d.ID,
			CancelledIn: m.Version,
		},
		{
			ID:          3,
			Selectors:   d.Selectors,
			MinTime:     6 * hour,
			MaxTime:     8*hour - 1,
			CreatedAt:   d.CreatedAt,
			RemainderOf: d.ID,
			CancelledIn: m.Version,
		},
	}, m.Deletions)
	require.Empty(t, m.PendingDeletions(), "nothing more is erased")
	require.ErrorIs(t, rewrite(2), ErrConflict, "a job that was running must not erase more")

	require.NoError(t, o.CancelDeletion(t.Context(), "acme", d.ID), "the request can be retried")
	require.Equal(t, errkind.Unprocessable, errkind.Of(o.CancelDeletion(t.Context(), "acme", 2)))
	require.Equal(t, m.Deletions, current(t, o).Deletions)

	late := testBlock(21) // Another replica uploads its copy of the erased samples.
	late.MinTime, late.MaxTime, late.Writer = 0, 2*hour, IngesterWriter+"2"
	_, err = o.Add(t.Context(), "acme", late)
	require.NoError(t, err)
	require.Equal(t, ids(21), current(t, o).PendingBlocks(2))
}
