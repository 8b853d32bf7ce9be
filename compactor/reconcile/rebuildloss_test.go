package reconcile

import (
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// Each case starts with the listed blocks 0 and 1.
func TestRebuildOfDamagedBucket(t *testing.T) {
	var f *fixture
	remove := func(n int) { require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(n))) }
	removeFile := func(n int, name string) {
		require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(n), name)))
	}
	drop := func(n int) {
		_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(n)})
		require.NoError(t, err)
	}
	corruptNewest := func() { corruptVersion(t, f.bkt, newest(t, f.bkt, f.clock).Version) }
	output := spec{n: 10, sources: []int{0, 1}, writer: compactor}
	shard := func(n int, name string, sources ...int) spec {
		return spec{n: n, sources: sources, writer: compactor, change: func(m *block.Meta) {
			sharded, err := block.NewMeta(block.MetaOptions{
				TSDB: m.BlockMeta, Writer: compactor, Shard: name, Files: m.Thanos.Files[:2],
			})
			require.NoError(t, err)
			*m = *sharded
		}}
	}

	for name, tt := range map[string]struct {
		change        func()
		damaged, lost []int
	}{
		"absent":                   {change: func() { remove(1) }, damaged: []int{1}},
		"no index":                 {change: func() { removeFile(1, block.IndexName) }, damaged: []int{1}},
		"no meta.json":             {change: func() { removeFile(1, block.MetaName) }, damaged: []int{1}},
		"marked by another system": {change: func() { mark(t, f.bkt, 1) }, damaged: []int{1}},
		"absent but compacted":     {change: func() { f.put(output); remove(1) }},
		"incomplete but compacted": {change: func() { f.put(output); removeFile(1, block.IndexName) }},
		"incomplete but dropped":   {change: func() { drop(1); removeFile(1, block.IndexName) }},
		"incomplete output":        {change: func() { f.put(output); removeFile(10, block.IndexName) }},
		"upload in progress": {change: func() {
			f.put(spec{n: 2})
			removeFile(2, block.MetaName)
			removeFile(2, block.IndexName)
		}},
		"missing shard":            {change: func() { f.put(shard(10, "hash_1_of_2", 2)) }, lost: []int{2}},
		"shard of a dropped block": {change: func() { f.put(shard(10, "hash_1_of_2", 0, 1)); drop(0) }},
		"expired shard": {change: func() {
			f.add(shard(10, "hash_1_of_2", 2), shard(11, "hash_2_of_2", 2))
			drop(10)
		}},
		"dropped in an unreadable version": {change: func() {
			drop(1)
			corruptNewest()
			mark(t, f.bkt, 1)
		}},
		"added in an unreadable version": {lost: []int{2}, change: func() {
			f.add(spec{n: 2, writer: ingester})
			corruptNewest()
			removeFile(2, block.IndexName)
		}},
		"rewritten after its sources were archived": {change: func() {
			day := spec{n: 210, writer: compactor, change: func(m *block.Meta) { m.MinTime, m.MaxTime = 0, 24*hour }}
			for n := range 200 {
				day.sources = append(day.sources, 2+n)
			}
			drop(0)
			drop(1)
			f.add(day)
			f.clock.advance(200 * time.Hour)
			_, err := f.o.ArchiveSources(t.Context(), newest(t, f.bkt, f.clock))
			require.NoError(t, err)
			require.True(t, newest(t, f.bkt, f.clock).Blocks[0].SourcesUnloaded())
			day.n++
			f.put(day)
			remove(210)
		}},
	} {
		f = newFixture(t)
		f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
		tt.change()

		r, err := Rebuild(t.Context(), f.bkt, newOwner(f.bkt, f.clock), testTenant,
			RebuildOptions{AcceptLostTombstones: true, Force: true})
		require.NoError(t, err, name)
		written := newest(t, f.bkt, f.clock)
		var damaged, lost []ulid.ULID
		for _, b := range r.Damaged {
			damaged = append(damaged, b.ULID)
			require.Contains(t, listed(written), b.ULID, name)
		}
		for _, b := range r.Excluded {
			require.NotContains(t, listed(written), b.ULID, name)
			if b.Missing {
				lost = append(lost, b.ULID)
			}
		}
		require.ElementsMatch(t, ids(tt.damaged...), damaged, name)
		require.ElementsMatch(t, ids(tt.lost...), lost, name)
		require.Len(t, written.Lost, len(tt.lost), name)
	}
}

func TestRebuildReportsUnlistedBlockWithCorruptMeta(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, writer: ingester})
	put(t, f.bkt, block.Key(testTenant, id(0), block.MetaName), "{")

	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	require.Len(t, r.Excluded, 1)
	require.True(t, r.Excluded[0].Missing)
	require.Empty(t, r.Manifest.Lost, "the time range is unknown")
}

func TestScanKeepsRestoredOutputOfDamagedInputs(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(0)))
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})

	f.advance(2 * orphanAge)
	f.scan()
	require.NotEmpty(t, f.objects(10))

	f.put(spec{n: 0, writer: ingester})
	f.scan()
	require.Empty(t, f.objects(10))
}

func TestRebuildOmitsCompactedBlockWithUnknownSources(t *testing.T) {
	for shard, damaged := range map[string]int{"": 0, "hash_1_of_2": 1} {
		output := manifest.Block{ULID: id(11), Sources: ids(0, 1, 2), Shard: shard}
		r := &RebuildResult{
			Readable: &manifest.Manifest{Blocks: []manifest.Block{{ULID: id(10)}}},
			Manifest: &manifest.Manifest{Blocks: []manifest.Block{output}},
		}
		r.keepDamaged(&listing{}, map[ulid.ULID]*candidate{id(11): {block: output, inputs: ids(10, 2)}})
		require.Len(t, r.Damaged, damaged, shard)
	}
}

func TestRebuildReportsUnlistedBlockWithoutMeta(t *testing.T) {
	created := id(1).Timestamp()
	for name, tt := range map[string]struct {
		written, now time.Time
		change       func(*fixture)
		missing      bool
	}{
		"old":                {written: created, now: start, missing: true},
		"just restored":      {written: start, now: start, missing: true},
		"upload in progress": {written: created, now: created.Add(time.Minute)},
		"abandoned upload": {
			written: created, now: start, change: func(f *fixture) { f.removeFile(1, block.IndexName) },
		},
		"deletion": {written: created, now: start, change: func(f *fixture) { markGlobally(f.t, f.bkt, 1) }},
		"compacted": {
			written: created, now: start, change: func(f *fixture) { f.put(spec{n: 10, sources: []int{0, 1}}) },
		},
	} {
		f := newFixture(t)
		f.clock.t = tt.written
		f.put(spec{n: 1, writer: ingester})
		f.removeFile(1, block.MetaName)
		if tt.change != nil {
			tt.change(f)
		}

		r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{Now: tt.now})
		require.NoError(t, err, name)
		require.Len(t, r.Excluded, 1, name)
		require.Equal(t, tt.missing, r.Excluded[0].Missing, name)
		require.Empty(t, r.Manifest.Lost, "the time range is unknown")
	}
}
