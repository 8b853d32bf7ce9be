package manifest

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/testseed"
)

// TestSourcesAreWrittenOnce checks that most manifest versions omit the sources of old blocks, and
// that readers restore them with or without a cached manifest.
func TestSourcesAreWrittenOnce(t *testing.T) {
	old := testBlock(0)
	old.Level, old.Sources = 3, nil
	rnd := rand.New(rand.NewPCG(testseed.New(t), 0))
	for range minSourcesToOmit {
		var id ulid.ULID
		for i := range id {
			id[i] = byte(rnd.Uint32())
		}
		id[0] &= 7
		old.Sources = append(old.Sources, id)
	}
	o, clock := ownerWith(t, old)
	follower := newTestOwner(o.bkt, clock.now)
	for n := 1; n < 3*allSourcesEvery; n++ {
		clock.t = clock.t.Add(time.Duration(n%7) * 5 * time.Minute)
		_, err := o.Add(t.Context(), "acme", testBlock(n))
		require.NoError(t, err)
		if n%10 == 3 {
			_, err = o.Swap(t.Context(), "acme", Change{Add: []Block{testOutput(1000+n, n-1, n)}, Replace: ids(n-1, n)})
			require.NoError(t, err)
		}
		if n%9 > 0 {
			continue
		}
		want := current(t, o)
		require.Equal(t, want, current(t, follower), "version %d", want.Version)
		require.Equal(t, want, current(t, newTestOwner(o.bkt, clock.now)), "version %d", want.Version)
		m, err := Decode([]byte(buckettest.Get(t, o.bkt, Key("acme", want.Version))))
		require.NoError(t, err)
		require.Equal(t, want.Version > allSourcesEvery && want.Version%allSourcesEvery > 0, m.Blocks[0].Sources == nil,
			"version %d", want.Version)
	}
	require.Less(t, len(listedVersions(t, o.bkt)), allSourcesEvery)
	added, err := newTestOwner(o.bkt, clock.now).Add(t.Context(), "acme",
		Block{ULID: old.Sources[7], MaxTime: 1, Level: 1})
	require.NoError(t, err)
	require.True(t, added.Covered)

	// If the version that stores the sources is missing, the manifest is corrupt.
	m := current(t, o)
	require.NotZero(t, m.SourcesIn)
	require.NoError(t, o.bkt.Delete(t.Context(), Key("acme", m.SourcesIn)))
	_, err = newTestOwner(o.bkt, clock.now).Refresh(t.Context(), "acme")
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
	require.ErrorContains(t, err, "is missing")
}
