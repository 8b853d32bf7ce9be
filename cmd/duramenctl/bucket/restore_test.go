package bucket

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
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
