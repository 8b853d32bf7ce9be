package blockcheck

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/index"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// TestCheckAcceptsValidBlocks checks that blocks written by Prometheus have no faults and correct
// counts, both in a bucket and on disk.
func TestCheckAcceptsValidBlocks(t *testing.T) {
	for _, s := range []blockSpec{
		{series: 1, samples: 1, step: 1},
		{series: 20, samples: 500, step: 15_000},
		{series: 3000, samples: 3, step: 60_000, pad: strings.Repeat("x", 300)}, // symbols on several pages
	} {
		t.Run(fmt.Sprintf("%d series", s.series), func(t *testing.T) {
			dir := writeBlock(t, t.TempDir(), s)
			bkt, id := upload(t, dir)
			for _, src := range []Source{InBucket(bkt, tenantID, id), InDirectory(dir)} {
				read := int64(0)
				sum, err := Check(t.Context(), src, id, Options{Read: func(n int64) { read += n }},
					func(f Fault) { t.Error(f) })
				require.NoError(t, err)
				require.EqualValues(t, s.series, sum.Series)
				require.EqualValues(t, s.series*s.samples, sum.Samples())
				require.Equal(t, sum.Meta.Stats.NumChunks, sum.Chunks)
				require.Zero(t, sum.MinTime)
				require.Equal(t, int64(s.samples-1)*s.step, sum.MaxTime)
				require.Positive(t, read)
				require.Zero(t, sum.Faults)
			}
		})
	}
}

// TestCheckAcceptsCompactedBlock checks a block with several segments that was compacted from
// overlapping blocks.
func TestCheckAcceptsCompactedBlock(t *testing.T) {
	dir := t.TempDir()
	dirs := []string{
		writeBlock(t, dir, blockSpec{series: 40, samples: 400, step: 1000}),
		writeBlock(t, dir, blockSpec{series: 50, samples: 300, step: 1700}),
	}
	c, err := tsdb.NewLeveledCompactorWithOptions(t.Context(), nil, slog.New(slog.DiscardHandler), []int64{1 << 40},
		chunkenc.NewPool(), tsdb.LeveledCompactorOptions{
			MaxBlockChunkSegmentSize: 8 << 10, EnableOverlappingCompaction: true,
		})
	require.NoError(t, err)
	ids, err := c.Compact(dir, dirs, nil)
	require.NoError(t, err)
	out := filepath.Join(dir, ids[0].String())
	require.FileExists(t, filepath.Join(out, "chunks", "000003"))
	faults, sum, err := CollectFaults(t.Context(), InDirectory(out), ids[0], 10)
	require.NoError(t, err)
	require.Empty(t, faults)
	require.EqualValues(t, 50, sum.Series)

	f := load(t, uploaded(t, out), ids[0])
	delete(f, "chunks/000002")
	lines := f.check(t, ids[0])
	requireFault(t, lines, "chunks/000002: file is missing; meta.json lists it with")
	requireFault(t, lines, "chunks/000002: file is missing, but later segments exist")
	require.Len(t, lines, 2, "the other segments must have no faults")
}

func uploaded(t *testing.T, dir string) bucket.Bucket {
	t.Helper()
	bkt, _ := upload(t, dir)
	return bkt
}

// smallBlock returns a block that is small enough to corrupt byte by byte.
func smallBlock(t testing.TB) (files, ulid.ULID) {
	t.Helper()
	bkt, id := upload(t, writeBlock(t, t.TempDir(), blockSpec{series: 7, samples: 125, start: 1000, step: 15_000}))
	return load(t, bkt, id), id
}

// TestCheckDetectsBitFlips checks that a flipped bit in the index, chunks or series index is always
// reported.
func TestCheckDetectsBitFlips(t *testing.T) {
	f, id := smallBlock(t)
	require.Empty(t, f.check(t, id))
	seed := testseed.New(t)
	for _, name := range []string{block.IndexName, block.SegmentName(1), block.SeriesIndexName} {
		data := f[name]
		for i := range testseed.Every(7, seed, len(data)) {
			data[i] ^= 1 << (i % 8)
			faults, _, err := CollectFaults(t.Context(), memorySource(f), id, 10)
			require.NoError(t, err, "byte %d of %s", i, name)
			require.NotEmpty(t, faults, "byte %d of %s, %d bytes", i, name, len(data))
			require.True(t, slices.ContainsFunc(faults, func(f Fault) bool { return f.File == name }), "%v", faults)
			data[i] ^= 1 << (i % 8)
		}
		require.Empty(t, f.check(t, id))
	}
}

// TestCheckDetectsBitFlipsInMeta flips a bit in each byte of meta.json, which has no checksum. A
// change must be detected if the block's data or its manifest entry holds the same information. The
// regular expression lists the exceptions.
func TestCheckDetectsBitFlipsInMeta(t *testing.T) {
	f, id := smallBlock(t)
	meta, err := block.ParseMeta(f[block.MetaName])
	require.NoError(t, err)
	entry := meta.ManifestBlock(int64(len(f[block.MetaName])))
	data := f[block.MetaName]
	for i := range data {
		data[i] ^= 0x01
		found := len(f.check(t, id)) > 0
		if m, err := block.ParseMeta(data); err == nil && !found {
			found = len(CompareEntry(m, int64(len(data)), entry)) > 0
		}
		data[i] ^= 0x01
		line := string(data[strings.LastIndexByte(string(data[:i]), '\n')+1:])
		line, _, _ = strings.Cut(line, "\n")
		if !found && strings.TrimSpace(line) != "" {
			require.Regexp(t,
				`"(version|sources|labels|downsample|resolution|source|thanos|duramen|compaction|stats|files)"|^\t*[\]{}]|"meta.json"`,
				line, "byte %d", i)
		}
	}
}

// TestCheckDetectsTruncatedFiles truncates, extends and deletes each file of a block.
func TestCheckDetectsTruncatedFiles(t *testing.T) {
	f, id := smallBlock(t)
	for name, data := range f {
		step := 1 + len(data)/500
		for n := 0; n < len(data); n += step {
			c := f.clone()
			c[name] = data[:n]
			if name != block.MetaName || n < len(data)-1 { // The last byte of meta.json is only a newline.
				require.NotEmpty(t, c.check(t, id), "%s of %d bytes", name, n)
			}
		}
		c := f.clone()
		c[name] = append(c[name], 0)
		switch name {
		case block.MetaName:
		case block.SeriesIndexName:
			requireFault(t, c.check(t, id), name, "footer is missing")
			delete(c, name)
			require.Empty(t, c.check(t, id), "a missing series index must not be a fault")
			continue
		default:
			requireFault(t, c.check(t, id), name, "bytes; meta.json lists")
		}
		delete(c, name)
		requireFault(t, c.check(t, id), name, "file is missing")
	}
}

// TestCheckContinuesAfterFault checks that several faults are each reported with their location,
// and that valid data is not reported.
func TestCheckContinuesAfterFault(t *testing.T) {
	f, id := smallBlock(t)
	chunk := f[block.SegmentName(1)]
	chunk[20] ^= 1            // in the first chunk
	chunk[len(chunk)-10] ^= 1 // in the last one
	at := seriesOffsets(t, f)
	f[block.IndexName][at[4]+3] ^= 1
	lines := f.check(t, id)
	requireFault(t, lines, "chunks/000001 at byte 8", `{__name__="m0", i="000000", mod="0"}`, "chunk checksum mismatch")
	requireFault(t, lines, "chunks/000001 at byte", `{__name__="m4", i="000004", mod="1"}`, "chunk checksum mismatch")
	requireFault(t, lines, fmt.Sprintf(
		"index at byte %d: corrupt series entry: checksum mismatch: no series is readable up to byte %d", at[4], at[5]))
	requireFault(t, lines, "chunks/000001", "are not referenced by any readable series in the index")
	require.Len(t, lines, 4)
}

// seriesOffsets returns the offset of each series entry in the index.
func seriesOffsets(t testing.TB, f files) (offsets []int64) {
	t.Helper()
	r, err := index.NewReader(slice(f[block.IndexName]), index.DecodePostingsRaw)
	require.NoError(t, err)
	k, v := index.AllPostingsKey()
	p, err := r.Postings(t.Context(), k, v)
	require.NoError(t, err)
	for p.Next() {
		offsets = append(offsets, int64(p.At())*blockreader.SeriesAlign) //nolint:gosec // small
	}
	require.NoError(t, p.Err())
	return offsets
}

type slice []byte

func (s slice) Len() int                    { return len(s) }
func (s slice) Range(start, end int) []byte { return s[start:end] }

// readTOC returns the table of contents of an index.
func readTOC(t testing.TB, data []byte) blockreader.TOC {
	t.Helper()
	c := &checker{report: func(f Fault) { t.Error(f) }, sum: &Summary{}}
	src := memorySource{block.IndexName: data}
	c.src, c.ctx = src, t.Context()
	got, ok, err := c.checkTOC(c.openUncounted(block.IndexName, int64(len(data))))
	require.NoError(t, err)
	require.True(t, ok)
	return got
}

// TestCheckDetectsInconsistencies modifies a block in ways that keep all checksums valid.
func TestCheckDetectsInconsistencies(t *testing.T) {
	valid, id := smallBlock(t)
	meta, err := block.ParseMeta(valid[block.MetaName])
	require.NoError(t, err)
	stats, ix := meta.Stats, block.IndexName
	for name, tt := range map[string]struct {
		change func(t *testing.T, f files)
		want   []string
	}{
		"unsorted symbols": {func(t *testing.T, f files) {
			data, c := f[ix], readTOC(t, f[ix])
			at := strings.Index(string(data), "\x06000003")
			copy(data[at:], "\x06000005")
			reseal(data, c.Symbols+4, c.Symbols+4+int64(binary.BigEndian.Uint32(data[c.Symbols:])))
		}, []string{"index at byte", "is out of order", "the previous"}},
		"series missing from postings": {func(t *testing.T, f files) {
			data, c := f[ix], readTOC(t, f[ix])
			at := blockreader.AlignUp(c.Postings, 4)
			n := int64(binary.BigEndian.Uint32(data[at:]))
			last := binary.BigEndian.Uint32(data[at+n:])
			binary.BigEndian.PutUint32(data[at+n:], last+1)
			reseal(data, at+4, at+4+n)
		}, []string{"postings list of all series does not match the series"}},
		"unsorted postings": {func(t *testing.T, f files) {
			data, c := f[ix], readTOC(t, f[ix])
			at := blockreader.AlignUp(c.Postings, 4)
			n := int64(binary.BigEndian.Uint32(data[at:]))
			a, b := binary.BigEndian.Uint32(data[at+8:]), binary.BigEndian.Uint32(data[at+12:])
			binary.BigEndian.PutUint32(data[at+8:], b)
			binary.BigEndian.PutUint32(data[at+12:], a)
			reseal(data, at+4, at+4+n)
		}, []string{`postings of =""`, "are not sorted"}},
		"postings of another label": {func(t *testing.T, f files) {
			data, c := f[ix], readTOC(t, f[ix])
			at := strings.LastIndex(string(data), "\x03mod\x011")
			copy(data[at:], "\x03mod\x019")
			reseal(data, c.PostingsTable+4, c.PostingsTable+4+int64(binary.BigEndian.Uint32(data[c.PostingsTable:])))
		}, []string{"postings of"}},
		"wrong counts": {func(t *testing.T, f files) {
			changeMeta(t, f, func(m *block.Meta) { m.Stats.NumSamples--; m.Stats.NumSeries++; m.Stats.NumChunks += 2 })
		}, []string{
			fmt.Sprintf("meta.json: block statistics are wrong: stats list 8 series instead of 7, %d chunks instead "+
				"of %d, 874 samples instead of 875", stats.NumChunks+2, stats.NumChunks),
		}},
		"wrong sample type counts": {func(t *testing.T, f files) {
			changeMeta(t, f, func(m *block.Meta) { m.Stats.NumFloatSamples--; m.Stats.NumHistogramSamples++ })
		}, []string{"float samples instead of", "histogram samples instead of"}},
		"a shorter range": {func(t *testing.T, f files) {
			changeMeta(t, f, func(m *block.Meta) { m.MaxTime -= 2 })
		}, []string{"chunks/000001", "outside of the block's range from 1000 to 1860999"}},
		"another block's meta.json": {func(t *testing.T, f files) {
			changeMeta(t, f, func(m *block.Meta) { m.ULID[0]++ })
		}, []string{"meta.json: ULID", "does not match the block"}},
		"unreferenced segment": {func(t *testing.T, f files) {
			f[block.SegmentName(2)] = slices.Clone(f[block.SegmentName(1)])
		}, []string{
			fmt.Sprintf("chunks/000002 at byte 8: %d chunks (",
				stats.NumChunks), "not referenced by any readable series",
		}},
		"the index's version": {func(_ *testing.T, f files) { f[ix][4] = 3 }, []string{"unsupported index version 3"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := valid.clone()
			tt.change(t, f)
			requireFault(t, f.check(t, id), tt.want...)
		})
	}
}

func changeMeta(t *testing.T, f files, change func(m *block.Meta)) {
	t.Helper()
	m, err := block.ParseMeta(f[block.MetaName])
	require.NoError(t, err)
	change(m)
	f[block.MetaName], err = json.Marshal(m)
	require.NoError(t, err)
}

// singleSeriesBlock builds a block with one series and the given XOR chunks. metas receives the
// chunk offsets and returns the min time, max time and reference to write to the index for each
// chunk.
func singleSeriesBlock(t *testing.T, metas func(refs []int64) [][4]int64, chunks ...[]byte) (files, ulid.ULID) {
	t.Helper()
	id := ulid.MustNew(1, ulid.DefaultEntropy())
	segment := []byte{0x85, 0xBD, 0x40, 0xDD, 1, 0, 0, 0}
	var refs []int64
	for _, data := range chunks {
		refs = append(refs, int64(len(segment)))
		segment = binary.AppendUvarint(segment, uint64(len(data)))
		from := len(segment)
		segment = append(append(segment, byte(chunkenc.EncXOR)), data...)
		to := len(segment)
		segment = append(segment, 0, 0, 0, 0)
		reseal(segment, int64(from), int64(to))
	}
	dir := t.TempDir()
	w, err := index.NewWriter(t.Context(), filepath.Join(dir, "index"))
	require.NoError(t, err)
	require.NoError(t, w.AddSymbol("a"))
	require.NoError(t, w.AddSymbol("b"))
	require.NoError(t, w.AddSeries(1, labels.FromStrings("a", "b")))
	require.NoError(t, w.Close())
	ix, err := os.ReadFile(filepath.Join(dir, "index"))
	require.NoError(t, err)
	// The index writer rejects invalid chunk lists, so build the entry by hand. That shifts the
	// later sections, so the table of contents must be updated too.
	c := readTOC(t, ix)
	at := blockreader.AlignUp(c.Series, blockreader.SeriesAlign)
	body := []byte{1, 0, 1}
	var ref, maxt int64
	list := metas(refs)
	body = binary.AppendUvarint(body, uint64(len(list)))
	for i, m := range list {
		if i == 0 {
			body = binary.AppendUvarint(binary.AppendUvarint(binary.AppendVarint(body, m[0]), uint64(m[1]-m[0])),
				uint64(m[2]))
		} else {
			body = binary.AppendVarint(binary.AppendUvarint(binary.AppendUvarint(body, uint64(m[0]-maxt)),
				uint64(m[1]-m[0])), m[2]-ref)
		}
		maxt, ref = m[1], m[2]
	}
	entry := binary.AppendUvarint(nil, uint64(len(body)))
	from := len(entry)
	entry = append(append(entry, body...), 0, 0, 0, 0)
	reseal(entry, int64(from), int64(from+len(body)))
	for len(entry)%4 != 0 {
		entry = append(entry, 0)
	}
	out := append(slices.Clone(ix[:at]), entry...)
	shift := int64(len(out)) - blockreader.AlignUp(c.Postings, 4)
	out = append(out, ix[blockreader.AlignUp(c.Postings, 4):]...)
	end := int64(len(out)) - blockreader.TOCBytes
	postings := int64(len(ix[:at]) + len(entry))
	for i, v := range []int64{
		c.Symbols, c.Series, postings, c.LabelIndicesTable + shift, postings, c.PostingsTable + shift,
	} {
		binary.BigEndian.PutUint64(out[end+int64(i)*8:], uint64(v))
	}
	reseal(out, end, end+48)
	// Shift the offsets in the postings table as well. Each fits into one byte.
	table := c.PostingsTable + shift
	for _, entry := range []string{"\x02\x00\x00", "\x02\x01a\x01b"} {
		i := table + int64(strings.Index(string(out[table:]), entry)+len(entry))
		out[i] += byte(shift)
	}
	reseal(out, table+4, table+4+int64(binary.BigEndian.Uint32(out[table:])))
	meta := fmt.Sprintf(
		`{"ulid":%q,"minTime":0,"maxTime":1000,"version":1,"compaction":{"level":1},"stats":{"numSeries":1,"numChunks":%d,"numSamples":%d}}`,
		id, len(list), len(list)*2)
	return files{block.IndexName: out, block.SegmentName(1): segment, block.MetaName: []byte(meta)}, id
}

// TestCheckValidatesChunkReferences covers valid and invalid chunk lists in a series entry.
func TestCheckValidatesChunkReferences(t *testing.T) {
	early, late := xorChunk(t, sample{1, 1}, sample{5, 2}), xorChunk(t, sample{6, 1}, sample{9, 2})
	right := func(refs []int64) [][4]int64 { return [][4]int64{{1, 5, refs[0]}, {6, 9, refs[1]}} }
	f, id := singleSeriesBlock(t, right, early, late)
	require.Empty(t, f.check(t, id))

	wide := func(refs []int64) [][4]int64 { return [][4]int64{{0, 5, refs[0]}, {6, 9, refs[1]}} }
	f, id = singleSeriesBlock(t, wide, early, late)
	require.Empty(t, f.check(t, id), "a time range wider than the samples must be accepted")

	overlapping := func(refs []int64) [][4]int64 { return [][4]int64{{1, 6, refs[0]}, {6, 9, refs[1]}} }
	f, id = singleSeriesBlock(t, overlapping, early, late)
	require.Empty(t, f.check(t, id), "overlapping chunks from other writers must be accepted")
	changeMeta(t, f, func(m *block.Meta) {
		m.Duramen = &block.Duramen{Writer: manifest.CompactorWriter + "a", Version: 1}
	})
	requireFault(t, f.check(t, id), `index at byte`, `{a="b"}`,
		"chunk from 6 to 9 does not start after the previous chunk from 1 to 6")

	for name, tt := range map[string]struct {
		metas  func(refs []int64) [][4]int64
		chunks [][]byte
		want   []string
	}{
		"narrow": {
			func(refs []int64) [][4]int64 { return [][4]int64{{1, 4, refs[0]}, {6, 9, refs[1]}} },
			[][]byte{early, late},
			[]string{
				`chunks/000001 at byte 8, series {a="b"}: the chunk has samples from 1 to 5, but its range in the ` +
					`index is 1 to 4`,
			},
		},
		"swapped": {
			func(refs []int64) [][4]int64 { return [][4]int64{{1, 5, refs[1]}, {6, 9, refs[0]}} },
			[][]byte{late, early},
			[]string{`index, series {a="b"}: chunk at offset 8 of chunks/000001 is out of order`},
		},
		"unordered samples": {
			right,
			[][]byte{xorChunk(t, sample{5, 1}, sample{1, 2}), late},
			[]string{`{a="b"}: sample timestamps in the chunk are not strictly increasing`},
		},
		"duplicate timestamp": {
			right,
			[][]byte{xorChunk(t, sample{5, 1}, sample{5, 2}), late},
			[]string{`{a="b"}: sample timestamps in the chunk are not strictly increasing`},
		},
		"outside of the block": {
			func(refs []int64) [][4]int64 { return [][4]int64{{1, 5, refs[0]}, {6, 1001, refs[1]}} },
			[][]byte{early, xorChunk(t, sample{6, 1}, sample{1001, 2})},
			[]string{`{a="b"}: the chunk has samples from 6 to 1001, outside of the block's range from 0 to 1000`},
		},
		"no samples":  {right, [][]byte{{0, 0}, late}, []string{"the chunk has no samples"}},
		"undecodable": {right, [][]byte{{0, 9, 1}, late}, []string{"the chunk cannot be decoded"}},
		"no chunks": {
			func([]int64) [][4]int64 { return nil }, nil, []string{`index at byte`, "series has no chunks"},
		},
		"no segment": {
			func([]int64) [][4]int64 { return [][4]int64{{1, 5, 7 << 32}} }, nil,
			[]string{"chunks/000008: file is missing, but the index refers to it"},
		},
		"past the end": {
			func([]int64) [][4]int64 { return [][4]int64{{1, 5, 900}} }, nil,
			[]string{"extends past the end of the file"},
		},
		"unreferenced chunk": {
			func(refs []int64) [][4]int64 { return [][4]int64{{6, 9, refs[1]}} },
			[][]byte{early, late},
			[]string{"chunks/000001 at byte 8: 1 chunks (", "not referenced by any readable series"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, id := singleSeriesBlock(t, tt.metas, tt.chunks...)
			requireFault(t, f.check(t, id), tt.want...)
		})
	}
}

// TestBucketFailureIsNotReportedAsFault checks that a read failure is retried or returned as an
// error, and never reported as a fault.
func TestBucketFailureIsNotReportedAsFault(t *testing.T) {
	inner, id := upload(t, writeBlock(t, t.TempDir(), blockSpec{series: 5, samples: 5, step: 1000}))
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.Truncate} {
		bkt := faultbucket.New(t, inner, faultbucket.On("GetRange", fault))
		faults, _, err := CollectFaults(t.Context(), InBucket(bkt, tenantID, id), id, 10)
		require.Error(t, err, fault)
		require.Empty(t, faults)
		for n := range 8 {
			bkt := faultbucket.New(t, inner, faultbucket.At(n, fault)).AllowUnusedPlans()
			faults, _, err := CollectFaults(t.Context(), InBucket(bkt, tenantID, id), id, 10)
			require.Empty(t, faults)
			if n > 0 { // Operation 0 is the listing, which is not retried.
				require.NoError(t, err, "a single failed read must be retried")
			}
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, _, err := CollectFaults(ctx, InBucket(inner, tenantID, id), id, 10)
	require.ErrorIs(t, err, context.Canceled)
}

// TestSymbolLookupAcrossPages reads random symbols from a table that spans several pages.
func TestSymbolLookupAcrossPages(t *testing.T) {
	dir := writeBlock(t, t.TempDir(), blockSpec{series: 2000, samples: 1, step: 1, pad: strings.Repeat("y", 500)})
	f := load(t, uploaded(t, dir), ulid.MustParse(filepath.Base(dir)))
	c := &checker{report: func(f Fault) { t.Error(f) }, sum: &Summary{}, src: memorySource(f), ctx: t.Context()}
	data := c.openUncounted(block.IndexName, int64(len(f[block.IndexName])))
	table, err := c.checkSymbols(data, readTOC(t, f[block.IndexName]))
	require.NoError(t, err)
	var want []string
	for n := range table.count {
		text, err := table.get(n)
		require.NoError(t, err)
		want = append(want, text)
	}
	require.True(t, slices.IsSorted(want))
	clear(table.cache)
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		n := r.Uint64N(table.count)
		text, err := table.get(n)
		require.NoError(t, err)
		require.Equal(t, want[n], text)
	}
	require.Less(t, len(table.pages), 12)
	_, err = table.get(table.count)
	require.Error(t, err)
}

// FuzzCheck checks that corrupt data never makes Check panic, hang or return an error.
func FuzzCheck(f *testing.F) {
	valid, id := smallBlock(f)
	f.Add(uint32(0), byte(0), uint32(5), byte(1), false)
	f.Add(uint32(60), byte(7), uint32(600), byte(200), true)
	f.Fuzz(func(t *testing.T, a uint32, x byte, b uint32, y byte, chunks bool) {
		c := valid.clone()
		name := block.IndexName
		if chunks {
			name = block.SegmentName(1)
		}
		data := c[name]
		data[int(a)%len(data)] ^= x
		data[int(b)%len(data)] ^= y
		resealAll(t, c)
		_ = c.check(t, id)
	})
}

// resealAll recomputes the checksums of all index parts that can still be located.
func resealAll(t *testing.T, f files) {
	t.Helper()
	data := f[block.IndexName]
	end := int64(len(data)) - blockreader.TOCBytes
	reseal(data, end, end+48)
	d := blockreader.Cursor{B: data[end : end+48]}
	for i := range 6 {
		at := int64(d.Uint64()) //nolint:gosec // checked below
		if i != 0 && i != 5 || at < 0 || at > end-8 {
			continue
		}
		if n := int64(binary.BigEndian.Uint32(data[at:])); at+4+n+4 <= end {
			reseal(data, at+4, at+4+n)
		}
	}
	for at := int64(0); at+blockreader.SeriesAlign < end; at += blockreader.SeriesAlign {
		n, used := binary.Uvarint(data[at:end])
		if from := at + int64(used); used > 0 && n > 0 && n < 1000 && from+int64(n)+4 < end &&
			looksLikeSeries(data, from, int64(n)) {
			reseal(data, from, from+int64(n))
		}
	}
}

// looksLikeSeries reports whether the n bytes at from resemble a series entry of smallBlock.
func looksLikeSeries(data []byte, from, n int64) bool { return n > 10 && data[from] == 3 }
