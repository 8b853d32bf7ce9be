package manifest

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func FuzzParseShard(f *testing.F) {
	for _, text := range []string{"hash_3_of_8", "3_of_8", "hash_0_of_2", "hash_3_of_2", "hash_1_of_0", "hash_1_of_3"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, _ := ParseShard(text)
		require.True(t, 0 <= s.Index && s.Index < s.Count && MaxShards%s.Count == 0)
		again, ok := ParseShard(s.String())
		require.True(t, ok)
		require.Equal(t, s, again)
	})
}

func TestCoverageDemandsAllHashShards(t *testing.T) {
	for _, tt := range []struct {
		listed, wanted string
		holds, part    bool
	}{
		{"hash_1_of_2", "", false, false},
		{"hash_1_of_2 hash_1_of_2", "", false, false},
		{"hash_1_of_2 hash_2_of_2", "", true, true},
		{"hash_1_of_2 hash_2_of_4 hash_4_of_4", "", true, true},
		{"hash_1_of_2 hash_3_of_4 hash_4_of_4", "", false, false},
		{"hash_1_of_2", "hash_3_of_4", true, true},
		{"hash_1_of_2", "hash_2_of_4", false, false},
		{"hash_2_of_4 hash_4_of_4", "hash_2_of_2", true, true},
		{"hash_1_of_2", "1_of_2", false, false},
		{"1_of_2", "hash_1_of_2", false, true},
		{"1_of_2 2_of_2", "", false, true},
	} {
		m, c, source := &Manifest{}, Coverage{}, testBlock(1).ULID
		for i, shard := range strings.Fields(tt.listed) {
			m.Blocks = append(m.Blocks, inShard(testOutput(10+i, 1), shard))
			c.Add(&m.Blocks[i])
		}
		require.Equal(t, tt.holds, c.Holds(source, tt.wanted), tt)
		require.Equal(t, tt.part, c.HoldsPart(source, tt.wanted), tt)
		require.Equal(t, c.Holds(source, ""), m.Knows(source), tt)
	}
}

func TestSplitEntersInOneSwap(t *testing.T) {
	d := (&Manifest{Blocks: []Block{testBlock(1)}}).draft(1, "x")
	swap := func(c Change) error {
		e, err := newChangeEdit(c)
		require.NoError(t, err)
		return e.apply(d)
	}
	halves := []Block{inShard(testOutput(10, 1), "hash_1_of_2"), inShard(testOutput(11, 1), "hash_2_of_2")}
	require.ErrorIs(t, swap(Change{Add: halves[:1], Replace: ids(1)}), ErrConflict)
	require.NoError(t, swap(Change{Add: halves, Replace: ids(1)}))

	sourceDropped := func(r RemovedBlock) bool { return r.ULID == testBlock(1).ULID && r.Dropped }
	require.NoError(t, swap(Change{Drop: ids(10)}))
	require.False(t, slices.ContainsFunc(d.next.Removed, sourceDropped))
	require.NoError(t, swap(Change{Drop: ids(11)}))
	require.True(t, slices.ContainsFunc(d.next.Removed, sourceDropped))
}
