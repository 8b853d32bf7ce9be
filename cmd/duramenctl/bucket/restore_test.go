package bucket

import (
	"path/filepath"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestRestoreClearsDeletionMarks(t *testing.T) {
	live, saved := newTestBucket(t), newTestBucket(t)
	both, onlyFirst, onlySecond, markedInSource := live.add(), live.add(), live.add(), live.add()
	require.NoError(t, copyWith(t, live, saved, options{}))
	const name = block.DeletionMarkName
	saved.put(block.MarkKey(tenantID, markedInSource, name), []byte("{}"))
	kept := map[string]bool{
		block.Key(tenantID, both, name):           false,
		block.MarkKey(tenantID, both, name):       false,
		block.Key(tenantID, onlyFirst, name):      false,
		block.MarkKey(tenantID, onlySecond, name): false,
		block.Key(tenantID, markedInSource, name): true,
		block.Key(tenantID, live.add(), name):     true,
	}
	for key := range kept {
		live.put(key, []byte("{}"))
	}
	require.NoError(t, copyWith(t, saved, live, options{replaceDiverged: true}))
	for key, want := range kept {
		require.Equal(t, want, contents(t, live)[key] != "", key)
	}
}

func TestNewerManifestDoesNotPermitOverwritingRules(t *testing.T) {
	live, clone := newTestBucket(t), newTestBucket(t)
	live.add()
	setRules(t, live, "old")
	require.NoError(t, copyWith(t, live, clone, options{}))
	clone.add()
	setRules(t, live, "new")
	require.ErrorIs(t, copyWith(t, clone, live, options{}), errRulesDiverged)
	requireRules(t, live, "new")
}

func TestReplaceDivergedNamesKeptBlocks(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	addBlock(t, from, "a")
	id := addBlock(t, to, "a").String()
	code, out, errs := invoke(t, "-from="+from, "-to="+to, "-replace-diverged")
	require.Zero(t, code, errs)
	require.Contains(t, out, "a: only the destination lists block "+id)
	require.FileExists(t, filepath.Join(to, "a", id, block.MetaName))
}

func TestReplaceDivergedExplainsHowToKeepCompactedBlocks(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	input := dst.add()
	output := manifest.Block{
		ULID: ulid.Make(), MinTime: 1, MaxTime: 2, Level: 2, Sources: []ulid.ULID{input},
		Writer: manifest.CompactorWriter + "c",
	}
	_, err := dst.owner.Swap(t.Context(), tenantID,
		manifest.Change{Add: []manifest.Block{output}, Replace: output.Sources})
	require.NoError(t, err)

	p, err := newCopier(src, dst, options{replaceDiverged: true}).copyTenant(t.Context(), tenantID)
	require.NoError(t, err)
	require.Regexp(t, output.ULID.String()+".*manifest rebuild -force", p.notices(tenantID))
}

func TestReplaceDivergedReportsDeletionsAndReusesNoID(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	remove := func(b *testBucket, selector string) {
		_, err := newOwner(b).Delete(t.Context(), tenantID,
			manifest.Deletion{Selectors: []string{selector}, MaxTime: 9})
		require.NoError(t, err)
	}
	src.add()
	remove(src, "shared")
	require.NoError(t, copyWith(t, src, dst, options{}))
	dst.add()
	remove(src, "secret")
	remove(dst, "first")
	remove(dst, "second")

	for _, dryRun := range []bool{true, false} {
		p, err := newCopier(src, dst, options{replaceDiverged: true, dryRun: dryRun}).copyTenant(t.Context(), tenantID)
		require.NoError(t, err)
		require.Regexp(t, "destination has.*first.*\n.*destination has.*second.*\n.*source has.*secret",
			p.notices(tenantID))
		require.NotContains(t, p.notices(tenantID), "shared")
	}
	got, err := newOwner(dst).Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.EqualValues(t, 3, got.LastDeletion())
}

func TestPlainCopyFollowsReplaceDiverged(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	dst.add()
	dst.add()
	require.NoError(t, copyWith(t, src, dst, options{replaceDiverged: true}))
	// In the last steps, the version numbers of the source overtake those of the destination.
	for _, step := range []struct{ added, version int }{{0, 3}, {1, 4}, {0, 4}, {2, 5}, {3, 7}, {1, 8}} {
		for range step.added {
			src.add()
		}
		require.NoError(t, copyWith(t, src, dst, options{}))
		got, err := newOwner(dst).Refresh(t.Context(), tenantID)
		require.NoError(t, err)
		require.EqualValues(t, step.version, got.Version)
		require.Len(t, got.Blocks, int(src.n))
	}
}

func TestRenumberedManifestCanDivergeAgain(t *testing.T) {
	src, dst, other := newTestBucket(t), newTestBucket(t), newTestBucket(t)
	src.add()
	dst.add()
	other.add()
	require.NoError(t, copyWith(t, src, dst, options{replaceDiverged: true}))
	require.ErrorIs(t, copyWith(t, other, dst, options{}), errDiverged)
	require.NoError(t, copyWith(t, src, dst, options{}))
	dst.add()
	require.ErrorIs(t, copyWith(t, src, dst, options{}), errDiverged)
}

// A server answers queries before its first scan, and a scan reports a compacted block only after a delay.
func TestReplaceDivergedRecordsGapForKeptBlocks(t *testing.T) {
	src, dst := newTestBucket(t), newTestBucket(t)
	src.add()
	require.NoError(t, copyWith(t, src, dst, options{}))
	id := dst.add()
	before, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	kept, _ := before.Find(id)

	require.NoError(t, copyWith(t, src, dst, options{replaceDiverged: true}))
	after, err := dst.owner.Refresh(t.Context(), tenantID)
	require.NoError(t, err)
	require.Len(t, after.Lost, 1)
	require.Equal(t, []int64{kept.MinTime, kept.MaxTime}, []int64{after.Lost[0].MinTime, after.Lost[0].MaxTime})
}
