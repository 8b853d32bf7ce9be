package reconcile

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// deleteSeries records a deletion for all time, and returns its ID.
func (f *fixture) deleteSeries() uint64 {
	f.t.Helper()
	f.advance(time.Second)
	d, err := f.o.Delete(f.t.Context(), testTenant,
		manifest.Deletion{Selectors: []string{"m"}, MaxTime: start.UnixMilli()})
	require.NoError(f.t, err)
	return d.ID
}

func withCursor(id uint64) func(*block.Meta) {
	return func(m *block.Meta) { m.Duramen.DeletedThrough = id }
}

func TestDeletionCoversOnlySamplesThatTheTenantHad(t *testing.T) {
	for name, c := range map[string]struct {
		block   spec
		covered bool
	}{
		"ingester":                     {spec{n: 9, writer: ingester}, true},
		"upload":                       {spec{n: 9, writer: "upload/x"}, false},
		"upload from another tenant":   {spec{n: 9, writer: "upload/x", change: withCursor(7)}, false},
		"foreign":                      {spec{n: 9}, false},
		"compacted from an old block":  {spec{n: 9, sources: []int{1, 2}}, true},
		"compacted from a later block": {spec{n: 9, sources: []int{3, 4}}, false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.add(spec{n: 1})
			f.deleteSeries()
			f.put(spec{n: 3})
			f.scan()
			f.put(c.block)

			scanned := f.scan()
			corruptVersion(t, f.bkt, scanned.Version)
			f.o = newOwner(f.bkt, f.clock)
			rebuilt, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
			require.NoError(t, err)
			for _, m := range []*manifest.Manifest{scanned, rebuilt.Manifest} {
				b, ok := m.Find(id(9))
				require.True(t, ok)
				require.Equal(t, c.covered, m.Deletions[0].Affects(b), "version %d", m.Version)
			}

			next := f.deleteSeries()
			require.Contains(t, newest(t, f.bkt, f.clock).PendingBlocks(next), id(9))
		})
	}
}

func TestRebuildKeepsTheDeletionCursorOfCompactedBlocks(t *testing.T) {
	f := newFixture(t)
	first, second := f.deleteSeries(), f.deleteSeries()
	lost := f.deleteSeries()
	f.put(spec{n: 8, sources: []int{1, 2}, writer: "compactor/x", change: withCursor(first)})
	f.put(spec{n: 9, sources: []int{3, 4}, writer: "compactor/x", change: withCursor(lost)})
	corruptVersion(t, f.bkt, 3)

	f.o = newOwner(f.bkt, f.clock)
	_, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	next := f.deleteSeries()
	m := newest(t, f.bkt, f.clock)
	require.Empty(t, m.PendingBlocks(first))
	require.Equal(t, ids(8), m.PendingBlocks(second))
	require.Equal(t, ids(8, 9), m.PendingBlocks(next))
}

func TestNewManifestKeepsDeletionsAndLostRanges(t *testing.T) {
	rebuild := func(f *fixture) {
		_, err := Rebuild(f.t.Context(), f.bkt, f.o, testTenant, accepted())
		require.NoError(f.t, err)
	}
	for name, recreate := range map[string]func(*fixture){
		"scan":     func(*fixture) {},
		"ingester": func(f *fixture) { f.add(spec{n: 7, writer: ingester, change: withCursor(1)}) },
		"rebuild":  rebuild,
	} {
		for _, copyIsLost := range []bool{false, true} {
			t.Run(fmt.Sprint(name, copyIsLost), func(t *testing.T) {
				f := newFixture(t)
				f.add(spec{n: 1, writer: ingester}, spec{n: 2, writer: "upload/x"}, spec{n: 3})
				kept, cancelled := f.deleteSeries(), f.deleteSeries()
				lost := manifest.LostRange{MinTime: hour, MaxTime: 3 * hour, Reason: "corrupt WAL"}
				require.NoError(t, f.o.RecordLostRange(t.Context(), testTenant, lost))
				require.NoError(t, f.o.CancelDeletion(t.Context(), testTenant, cancelled))
				f.add(spec{n: 4, writer: ingester, change: withCursor(kept)}, spec{n: 5, writer: "upload/x"})
				if copyIsLost { // For example, an earlier release has written the manifest.
					require.NoError(t, f.bkt.Delete(t.Context(), manifest.RecordsKey(testTenant)))
					f.scan()
				}

				require.NoError(t, f.bkt.Delete(t.Context(), listKeys(t, f.bkt, manifest.Prefix(testTenant))...))
				f.o = newOwner(f.bkt, f.clock)
				f.r = f.reconciler(f.o)
				recreate(f)
				m := f.scan()
				require.Subset(t, listed(m), ids(1, 2, 3, 4, 5))
				require.Equal(t, ids(1, 2, 3), m.PendingBlocks(kept))
				require.Len(t, m.Deletions, 1)
				require.Equal(t, 12*hour, m.ImportedUntil)
				require.Equal(t, []manifest.LostRange{lost}, m.Lost)
				require.Greater(t, f.deleteSeries(), cancelled)
			})
		}
	}
}
