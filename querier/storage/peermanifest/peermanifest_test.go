package peermanifest

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func newOwner(bkt bucket.Bucket) *manifest.Owner {
	return manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
}

func transfer(t *testing.T, from, to *manifest.Owner) {
	r, err := summarize(t.Context(), from)
	require.NoError(t, err)
	require.NoError(t, r.offerTo(to))
}

func TestNewestSummaryIsKeptUntilBucketResponds(t *testing.T) {
	bkt := bucket.NewInMemory()
	members := []*manifest.Owner{newOwner(bkt), newOwner(bkt), newOwner(bkt)}
	for i, o := range members {
		require.NoError(t, o.RecordLostRange(t.Context(), "a", manifest.LostRange{MaxTime: 1, Reason: fmt.Sprint(i)}))
	}
	members[0].NoteVersion("a", 3)

	started := newOwner(bkt)
	transfer(t, members[1], started)
	transfer(t, members[0], started)
	require.Len(t, started.Summary("a").Lost, 2)
	require.EqualValues(t, 3, started.NewestVersion("a"), "queries must warn that the summary is outdated")
	require.Nil(t, started.Known("a"), "a summary must not pass for a list of blocks")

	_, err := started.Current(t.Context(), "a")
	require.NoError(t, err)
	require.Len(t, started.Summary("a").Lost, 3)
}

func TestTenantsCannotDisplaceSmallSummary(t *testing.T) {
	from, to := newOwner(nil), newOwner(nil)
	offer := func(id string, version uint64, size int) {
		require.NoError(t, from.OfferSummary(&manifest.Manifest{
			Tenant: id, Version: version, Lost: []manifest.LostRange{{Reason: strings.Repeat("x", size)}},
		}))
	}
	offer("small", 1, 2000)
	for i := range 100 {
		offer(fmt.Sprint("large", i), 1, maxSummaryBytes/2)
	}
	for i := range maxResponseBytes / 1000 {
		offer(fmt.Sprint("empty", i), 0, 1000)
	}

	transfer(t, from, to)
	require.NotNil(t, to.Summary("small"))
	require.Less(t, len(to.CachedTenants()), 100)
}
