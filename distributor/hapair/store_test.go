package hapair

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDiskWritesOfClaimDoNotGrowWithPairs(t *testing.T) {
	const pairs = 40
	s := newDirStore(t)
	v := newTestVoter(t, s)
	v.limits = fixedLimits(simTimeout, pairs)
	v.claimAfter(0, "0", "a")
	stat := func() os.FileInfo {
		info, err := os.Stat(filepath.Join(s.dir, tenantPrefix+simTenant))
		require.NoError(t, err)
		return info
	}

	for _, replica := range []string{"a", "a", "b"} { // new pairs, idle pairs that return, and failovers
		v.now = v.now.Add(idleAfter)
		require.NoError(t, v.sweep())
		for i := range pairs {
			before := stat()
			v.claimAfter(0, fmt.Sprint(i), replica)
			written := stat().Size()
			if os.SameFile(before, stat()) {
				written -= before.Size()
			}
			require.Less(t, written, int64(500))
		}
	}

	v.restart()
	require.Len(t, v.status(simTenant), pairs)
	for _, p := range v.status(simTenant) {
		require.Equal(t, "b", p.Leader)
	}
}

func TestVoterSurvivesInterruptedAppend(t *testing.T) {
	s := newDirStore(t)
	v := newTestVoter(t, s)
	v.claimAfter(0, "first", "a")
	name := filepath.Join(s.dir, tenantPrefix+simTenant)
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(name, append(data, `{"pairs":{"sec`...), 0o644))

	v.restart()
	v.claimAfter(0, "second", "a")
	v.restart()
	require.Len(t, v.status(simTenant), 2)
}

func TestVoterKeepsFewerTermsOfLongNames(t *testing.T) {
	for length, want := range map[int]int{64: maxTerms, 128: 64, MaxNameBytes: 16} {
		v := newTestVoter(t, newMemoryStore())
		var last vote
		for i := range maxTerms + 1 {
			name := fmt.Sprintf("%0*d", length, i)
			last = v.claimAfter(simTimeout, "c", name)
			require.Equal(t, name, last.leader())
		}
		require.Len(t, last.Terms, want)
	}
}
