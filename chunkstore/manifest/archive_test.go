package manifest

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

func putSources(t *testing.T, bkt bucket.Bucket, id ulid.ULID, sources []ulid.ULID) {
	data, err := json.Marshal(map[string]any{"compaction": map[string]any{"sources": sources}})
	require.NoError(t, err)
	require.NoError(t, bkt.Put(t.Context(), "acme/"+id.String()+"/meta.json", bytes.NewReader(data), int64(len(data))))
}

// largeShards returns the two shards of a compaction of the first minSourcesToArchive test blocks.
func largeShards() []Block {
	inputs := make([]int, minSourcesToArchive)
	for i := range inputs {
		inputs[i] = i
	}
	return []Block{
		inShard(testOutput(1000, inputs...), "hash_1_of_2"), inShard(testOutput(1001, inputs...), "hash_2_of_2"),
	}
}

// ownerWithArchive returns an Owner without cached state, whose tenant has the blocks with archived sources.
func ownerWithArchive(t *testing.T, blocks ...Block) *Owner {
	o, clock := ownerWith(t, blocks...)
	for _, b := range blocks {
		putSources(t, o.bkt, b.ULID, b.Sources)
	}
	clock.t = clock.t.Add(archiveListedFor)
	_, err := o.ArchiveSources(t.Context(), current(t, o))
	require.NoError(t, err)

	o = newTestOwner(o.bkt, clock.now)
	require.True(t, current(t, o).Blocks[0].SourcesUnloaded())
	require.False(t, current(t, o).LacksSources())
	return o
}

func TestArchiveKeepsRecentAndUnverifiedSources(t *testing.T) {
	blocks := largeShards()
	blocks[1].MaxTime = 1_700_000_000_000
	o, clock := ownerWith(t, blocks...)
	putSources(t, o.bkt, blocks[0].ULID, blocks[0].Sources[1:])
	putSources(t, o.bkt, blocks[1].ULID, blocks[1].Sources)
	clock.t = clock.t.Add(archiveListedFor)

	before := current(t, o)
	mismatched, err := o.ArchiveSources(t.Context(), before)
	require.NoError(t, err)
	require.Equal(t, ids(1000), mismatched)
	require.Equal(t, before, current(t, o))
}

func TestEditsCheckArchivedSources(t *testing.T) {
	shards := largeShards()
	o := ownerWithArchive(t, shards...)
	added, err := o.Add(t.Context(), "acme", testBlock(7))
	require.NoError(t, err)
	require.True(t, added.Covered)

	output := shards[0]
	output.ULID, output.Sources = testBlock(1002).ULID, shards[0].Sources[1:]
	_, err = o.Swap(t.Context(), "acme", Change{Add: []Block{output}, Replace: ids(1000)})
	require.ErrorIs(t, err, ErrConflict, "the output lacks a source")
	output.Sources = shards[0].Sources
	_, err = o.Swap(t.Context(), "acme", Change{Add: []Block{output}, Replace: ids(1000)})
	require.NoError(t, err)
	require.Equal(t, ids(1001, 1002), listed(current(t, o)))
	require.True(t, current(t, o).Blocks[0].SourcesUnloaded(), "loaded sources must not return to the manifest")
}

func TestUnreadableSourcesAreAnError(t *testing.T) {
	shards := largeShards()
	o := ownerWithArchive(t, shards...)
	putSources(t, o.bkt, shards[0].ULID, append(ids(999), shards[0].Sources[1:]...))
	added, err := o.Add(t.Context(), "acme", testBlock(0))
	require.NoError(t, err)
	require.True(t, added.Covered, "the other shard has the same list")

	require.NoError(t, o.bkt.Delete(t.Context(), "acme/"+shards[1].ULID.String()+"/meta.json"))
	_, err = o.Add(t.Context(), "acme", testBlock(7))
	require.ErrorAs(t, err, new(*SourcesError))
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	_, err = o.Swap(t.Context(), "acme", Change{Replace: ids(1000)})
	require.ErrorAs(t, err, new(*SourcesError))

	// Other time ranges and retention do not depend on the list.
	_, err = o.Add(t.Context(), "acme", testBlock(minSourcesToArchive))
	require.NoError(t, err)
	require.NoError(t, o.Annotate(t.Context(), "acme", Annotation{ULID: shards[1].ULID, ExpiredFor: 1}))
	_, err = o.Swap(t.Context(), "acme", Change{Drop: ids(1001), ExpiredFor: 1})
	require.NoError(t, err)

	for _, dryRun := range []bool{true, false} {
		entry, err := o.SourcesForRepair(t.Context(), current(t, o), shards[0], dryRun)
		require.NoError(t, err)
		require.Equal(t, ids(0, 1000), entry.Sources)
		_, err = o.Add(t.Context(), "acme", testBlock(7))
		require.Equal(t, dryRun, err != nil)
	}
}

func TestDeletionAffectsForeignBlockWithArchivedSources(t *testing.T) {
	foreign := inShard(largeShards()[0], "")
	foreign.Writer = ""
	m := current(t, ownerWithArchive(t, foreign))
	require.True(t, (&Deletion{ID: 1, CreatedAt: 1}).Affects(&m.Blocks[0]))
	require.False(t, (&Deletion{ID: 1, CreatedAt: 0}).Affects(&m.Blocks[0]))
}

func TestShardsShareSources(t *testing.T) {
	for _, prefix := range []string{HashShardPrefix, ""} {
		shards := largeShards()
		o, _ := ownerWith(t, inShard(shards[0], prefix+"1_of_2"), inShard(shards[1], prefix+"2_of_2"))
		data := encode(t, current(t, o))
		require.Equal(t, 1, bytes.Count(data, []byte(testBlock(7).ULID.String())))
		decoded, err := Decode(data)
		require.NoError(t, err)
		require.Equal(t, current(t, o), decoded)
	}
}

func TestArchivedSourcesAreFoundInRewrittenShard(t *testing.T) {
	shards := largeShards()
	o, output := ownerWithArchive(t, shards...), shards[0]
	output.ULID = testBlock(1002).ULID
	_, err := o.Swap(t.Context(), "acme", Change{Add: []Block{output}, Replace: ids(1000)})
	require.NoError(t, err)
	require.NoError(t, o.bkt.Delete(t.Context(), "acme/"+shards[1].ULID.String()+"/meta.json"))

	entry, err := o.SourcesForRepair(t.Context(), current(t, o), shards[1], false)
	require.NoError(t, err)
	require.False(t, entry.Archived.Lost)
	require.Equal(t, shards[1].Sources, entry.Sources)
}

func TestUnlistDoesNotNeedArchivedSources(t *testing.T) {
	foreign := inShard(largeShards()[0], "")
	foreign.Writer = ""
	o := ownerWithArchive(t, foreign)
	require.NoError(t, o.bkt.Delete(t.Context(), "acme/"+foreign.ULID.String()+"/meta.json"))

	_, err := o.Swap(t.Context(), "acme", Change{Add: []Block{testBlock(300)}, Unlist: ids(1000)})
	require.NoError(t, err)
	require.Equal(t, ids(300), listed(current(t, o)))
}
