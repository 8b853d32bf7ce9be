package ledger

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// below is a deletion of all smaller numbers.
type below int

func (b *below) Covers(n int) bool { return n < int(*b) }

func TestCheck(t *testing.T) {
	var l Ledger[int]
	l.Send(1, 2, 3, 4)
	l.Acknowledge(1, 2, 3)
	l.Delete(new(below(2)))
	required := l.Required(nil)

	require.NoError(t, l.Check([]int{2, 3}, required))
	require.NoError(t, l.Check([]int{2, 3, 4}, required))
	require.ErrorContains(t, l.Check([]int{2, 4}, required), "1 of 2 acknowledged samples are missing, such as 3")
	require.ErrorContains(t, l.Check([]int{2, 3, 5}, required), "5 was never sent")
	require.ErrorContains(t, l.Check([]int{2, 3, 3}, required), "3 is returned twice")
	require.ErrorContains(t, l.Check([]int{1, 2, 3}, required), "1 was deleted")
}

func TestDeletionHidesOnlyEarlierSamples(t *testing.T) {
	var l Ledger[int]
	l.Acknowledge(1, 2, 9)
	deletion := below(5)
	l.Delete(&deletion)
	l.Acknowledge(2, 3)
	l.AcknowledgeLate(3, 4)
	require.Equal(t, []int{2, 9, 3}, l.Required(nil))
	require.Equal(t, []int{9}, l.Required(func(n int) bool { return n > 5 }))

	deletion = 0
	require.Equal(t, []int{1, 2, 9, 3, 4}, l.Required(nil))
}
