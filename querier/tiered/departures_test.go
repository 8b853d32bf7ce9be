package tiered

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/test/querytest"
)

// departureFixture simulates a cluster that an ingester leaves. The ingester's samples are in a
// block that only the fresh manifest lists. The remaining ingesters report nothing about that
// block.
type leaving struct {
	*Storage
	manifests *querytest.Manifests
	held      ingesterapi.Held
	all       []querytest.Point
}

func newLeaving(t *testing.T) *leaving {
	t.Helper()
	old, recent := querytest.Points(usualCut-4*hour, usualCut-2*hour, hour/4), querytest.Points(usualCut, now.UnixMilli(), hour/4)
	b := querytest.BlockOf(querytest.BlockID(1), old)
	l := &leaving{
		manifests: &querytest.Manifests{
			Latest: &manifest.Manifest{Version: 1},
			Fresh:  &manifest.Manifest{Version: 2, Blocks: []manifest.Block{b}},
		},
		held: ingesterapi.Held{Floor: usualCut - hour}, all: append(old, recent...),
	}
	rec := &querytest.Recent{TB: t, Answer: func(ingesterapi.PinnedManifest, int64, int64) (*querytest.ListQuerier, ingesterapi.Held, error) {
		return &querytest.ListQuerier{Points: recent}, l.held, nil
	}}
	l.Storage = newStorage(t, rec, &querytest.Store{TB: t, Blocks: map[ulid.ULID][]querytest.Point{b.ULID: old}}, l.manifests)
	return l
}

func TestManifestOfBeforeAMemberLeftIsNotUsed(t *testing.T) {
	l := newLeaving(t)
	before := querytest.DumpPoints(t, l.all, usualCut-time.Hour.Milliseconds(), now.UnixMilli())
	require.Equal(t, before, ask(t, l.Storage, 0, now.UnixMilli()), "before the departure, the old manifest is used")

	// The departed ingester had a lower floor than the remaining ingesters, so the floor does not
	// change.
	l.held.Departures = 1
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), ask(t, l.Storage, 0, now.UnixMilli()))
	asked := l.manifests.Calls
	ask(t, l.Storage, 0, now.UnixMilli())
	require.Equal(t, asked+1, l.manifests.Calls, "a known departure needs only one plan")
}

func TestDepartureIsLearntForAllTenantsAndAlsoWithoutTheBucket(t *testing.T) {
	l := newLeaving(t)
	l.held.Departures = 1
	away := errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
	l.manifests.Err = away
	require.ErrorIs(t, askError(t, l.Storage, 0, now.UnixMilli()), away)
	require.ErrorIs(t, askError(t, l.Storage, 0, now.UnixMilli()), away, "the next query must not use the old manifest either")
	require.NotEmpty(t, ask(t, l.Storage, usualCut, now.UnixMilli()), "recent samples need no manifest")
	l.manifests.Err = nil
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), ask(t, l.Storage, 0, now.UnixMilli()))
}

func TestFloorThatRoseNeedsAManifestOfLater(t *testing.T) {
	l := newLeaving(t)
	l.held.Floor = usualCut + hour // An ingester uploaded all of its blocks and then got a new disk.
	away := errkind.New(errkind.Unavailable, "bucket in Hamburg: connection refused")
	l.manifests.Err = away
	require.ErrorIs(t, askError(t, l.Storage, 0, now.UnixMilli()), away)
	require.ErrorIs(t, askError(t, l.Storage, 0, now.UnixMilli()), away, "the next query must not use the old manifest either")
	l.manifests.Err = nil
	require.Equal(t, querytest.DumpPoints(t, l.all, 0, now.UnixMilli()), ask(t, l.Storage, 0, now.UnixMilli()))
}
