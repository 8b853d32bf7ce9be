package blockcheck

import (
	"encoding/binary"
	"errors"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/timelist"
)

const chunksVersion = 1

// segmentWalk checks a block's chunk segment files in step with the series of the index. The index
// and the segments store chunks in the same order. Each segment is therefore read once,
// sequentially, and any gap between two chunks is unreferenced data.
type segmentWalk struct {
	c     *checker
	files []*blockreader.File // a missing segment has size 0

	// packed is true if the first files are list files. unmarked is true once a packed chunk was found without them.
	packed, unmarked bool
	lists            *timelist.Resolver
	decoder          blockreader.Decoder

	current   int               // 1-based number of the current segment; 0 before the first
	f         *blockreader.File // current segment; nil if it is missing or has no readable header
	pos       int64             // offset up to which the current segment has been checked
	badLength bool              // true if the length of the chunk before pos is unreliable

	// seen describes the chunk most recently passed to expect. samples is 0 if that chunk could not
	// be decoded. floats is set only for Options.SumFloats.
	seen struct {
		samples uint64
		sum     uint32
		list    timelist.Ref
		floats  []promql.FPoint
	}

	missing map[int]bool // segments that the index refers to but that do not exist
}

func (c *checker) newSegmentWalk(count int) *segmentWalk {
	s := &segmentWalk{c: c, missing: map[int]bool{}}
	for n := range count {
		name := block.SegmentName(n + 1)
		s.files = append(s.files, &blockreader.File{Name: name, Size: c.files[name]})
	}
	blockreader.NewStream(c.ctx, countingSource{c.src, c.read}, windowBytes, nil, s.files...)
	s.lists = timelist.NewResolver(c.ctx, countingSource{c.src, c.read}, s.files)
	return s
}

// checkListFiles checks the list files if the block is packed. The walk then starts behind them.
func (s *segmentWalk) checkListFiles() error {
	if m := s.c.sum.Meta; m != nil {
		s.packed = m.Duramen != nil && m.Duramen.Packed
	} else if len(s.files) > 0 {
		header, err := s.files[0].UpTo(0, int64(len(timelist.Header)), s.files[0].Size)
		if err != nil {
			return err
		}
		s.packed = string(header) == timelist.Header
	}
	if !s.packed {
		return nil
	}
	s.current = min(timelist.Files, len(s.files))
	return checkListFiles(s.lists, s.files, func(f Fault) { s.c.fault(f.File, f.Offset, "", "%s", f.Text) })
}

// expect verifies that the block's chunk files contain the chunk m, which is the next chunk that
// the index refers to. It returns the file offset at which the chunk ends, or 0 if that is unknown.
func (s *segmentWalk) expect(m blockreader.Chunk, series func() string) (end int64, err error) {
	s.c.sum.Chunks++
	s.seen.samples, s.seen.list, s.seen.floats = 0, 0, nil

	if s.packed && m.Segment <= timelist.Files {
		s.c.incomplete = true
		s.c.fault(block.IndexName, -1, series(), "chunk at offset %d of %s is in a file of shared timestamps",
			m.Offset, block.SegmentName(m.Segment))
		return 0, nil
	}
	if m.Segment < s.current || m.Segment == s.current && m.Offset < s.pos && !s.badLength {
		s.c.fault(block.IndexName, -1, series(),
			"chunk at offset %d of %s is out of order or overlaps the previous chunk",
			m.Offset, block.SegmentName(m.Segment))
		if m.Segment <= len(s.files) {
			_, err = s.checkChunk(s.files[m.Segment-1], m, series)
		}
		return 0, err
	}

	for s.current < m.Segment {
		if err := s.nextSegment(m.Segment); err != nil {
			return 0, err
		}
	}
	if s.f == nil {
		return 0, nil // The segment was reported when it was opened.
	}

	if err := s.checkUnreferenced(m.Offset); err != nil {
		return 0, err
	}
	end, err = s.checkChunk(s.f, m, series)
	s.badLength = end == 0
	s.pos = max(s.pos, m.Offset+1, end)
	return end, err
}

// nextSegment finishes checking the current chunk file and opens the next one. If no file is left,
// it reports chunk file number "wanted", which the block's index refers to, as missing.
func (s *segmentWalk) nextSegment(wanted int) error {
	if err := s.finish(); err != nil {
		return err
	}
	if s.current < len(s.files) {
		s.current++
		return s.open()
	}

	if !s.missing[wanted] {
		s.missing[wanted] = true
		s.c.incomplete = true
		s.c.fault(block.SegmentName(wanted), -1, "", "file is missing, but the index refers to it")
	}
	s.current, s.f = wanted, nil
	return nil
}

// open opens the current segment and checks its header.
func (s *segmentWalk) open() error {
	s.f, s.pos, s.badLength = nil, 0, false
	f := s.files[s.current-1]
	if _, ok := s.c.files[f.Name]; !ok {
		s.c.incomplete = true
		s.c.fault(f.Name, -1, "", "file is missing, but later segments exist")
		return nil
	}

	b, err := f.At(0, chunks.SegmentHeaderSize)
	if err != nil {
		s.c.incomplete = true
		return s.c.reportCorruption(f, 0, "chunk segment header", err)
	}
	if m := binary.BigEndian.Uint32(b); m != chunks.MagicChunks {
		s.c.fault(f.Name, 0, "", "invalid chunk segment magic number %#x", m)
	}
	if b[4] != chunksVersion {
		s.c.fault(f.Name, 4, "", "unsupported chunk segment version %d, expected %d", b[4], chunksVersion)
	}
	if b[5] != 0 || b[6] != 0 || b[7] != 0 {
		s.c.fault(f.Name, 5, "", "padding byte is not zero")
	}

	s.f, s.pos = f, chunks.SegmentHeaderSize
	return nil
}

func (s *segmentWalk) finish() error {
	if s.f == nil {
		return nil
	}
	return s.checkUnreferenced(s.f.Size)
}

// finishAll checks the rest of the block's chunk files, after the last chunk that the index refers
// to.
func (s *segmentWalk) finishAll() error {
	err := s.finish()
	for err == nil && s.current < len(s.files) {
		s.current++
		if err = s.open(); err == nil {
			err = s.finish()
		}
	}
	return err
}

// checkUnreferenced reports a fault for a gap in the current chunk file, that is, for bytes that no
// series refers to. The gap extends from s.pos to the given offset. If the block's index is
// unreadable, gaps are expected, so only bytes that do not form a chunk are reported.
func (s *segmentWalk) checkUnreferenced(to int64) error {
	from, n := s.pos, 0
	s.pos = max(s.pos, min(to, s.f.Size))
	if s.badLength {
		s.badLength = false
		return nil // These bytes are the rest of a corrupt chunk.
	}

	for at := from; at < s.pos; {
		end, err := s.checkChunk(s.f,
			blockreader.Chunk{Segment: s.current, Offset: at, MinTime: minTime, MaxTime: maxTime}, nil)
		if err != nil {
			return err
		}
		if end == 0 || end > s.pos {
			s.c.fault(s.f.Name, at, "", "%d bytes are not part of any chunk", s.pos-at)
			return nil
		}
		n, at = n+1, end
	}
	if n > 0 && !s.c.noIndex {
		s.c.fault(s.f.Name, from, "",
			"%d chunks (%d bytes) are not referenced by any readable series in the index", n, s.pos-from)
	}
	return nil
}

// minTime and maxTime form the time range that is assumed for a chunk without an index entry.
const (
	minTime = -1 << 63
	maxTime = 1<<63 - 1
)

// checkChunk verifies one chunk in a chunk file and returns the offset at which the chunk ends. It
// returns 0 if corruption makes the chunk's length unreliable.
//
// The "series" callback returns the name of the chunk's series, for fault reports. Pass nil for a
// chunk that belongs to no series. The samples of such a chunk are checked but not counted.
func (s *segmentWalk) checkChunk(
	f *blockreader.File, m blockreader.Chunk, series func() string,
) (end int64, err error) {
	fault := func(format string, args ...any) {
		s.c.incomplete = true
		name := ""
		if series != nil {
			name = series()
		}
		s.c.fault(f.Name, m.Offset, name, format, args...)
	}

	r, err := f.Record(m.Offset)
	if err == nil && !r.Intact() {
		err = blockreader.ErrChecksum
	}
	var d blockreader.CorruptionError
	switch {
	case errors.As(err, &d):
		if series != nil && d == blockreader.ErrChecksum {
			fault("chunk checksum mismatch")
		} else if series != nil {
			fault("the chunk extends past the end of the file (%d bytes)", f.Size)
		}
		return 0, nil
	case err != nil:
		return 0, err
	}

	end = m.Offset + int64(len(r.All))
	r, s.seen.list, err = s.lists.Join(r)
	if err != nil && !errors.As(err, &d) {
		return 0, err
	}
	var found blockreader.Samples
	if err == nil {
		found, err = s.decode(r)
	}
	if err != nil {
		fault("%v", err)
	} else {
		s.seen.samples, s.seen.sum = found.Count(), r.Sum()
		s.checkSamples(found, m, series != nil, fault)
	}
	return end, nil
}

// decode summarizes the samples of an intact chunk, and sets s.seen.floats.
func (s *segmentWalk) decode(r blockreader.Record) (blockreader.Samples, error) {
	if r.Encoding() == packchunk.Encoding && !s.packed && !s.unmarked && s.c.sum.Meta != nil {
		s.unmarked = true
		s.c.fault(block.MetaName, -1, "", "the block has packed chunks, but is not marked as packed")
	}
	found, err := s.decoder.Samples(r)
	if s.seen.floats = nil; err != nil || !s.c.sumFloats {
		return found, err
	}
	floats, ok, err := s.decoder.Floats(r.Encoding(), r.Data())
	if ok {
		s.seen.floats = floats
	}
	return found, err
}

// checkSamples checks that a chunk's samples lie within the time ranges in the index and in
// meta.json. If the counts argument is true, it also adds the samples to the block's statistics.
func (s *segmentWalk) checkSamples(
	found blockreader.Samples, m blockreader.Chunk, counts bool, fault func(string, ...any),
) {
	sum := s.c.sum
	if found.Count() == 0 {
		fault("the chunk has no samples")
		return
	}
	if found.Unordered {
		fault("sample timestamps in the chunk are not strictly increasing")
	}
	if found.MinTime < m.MinTime || found.MaxTime > m.MaxTime {
		fault("the chunk has samples from %d to %d, but its range in the index is %d to %d",
			found.MinTime, found.MaxTime, m.MinTime, m.MaxTime)
	}
	if meta := sum.Meta; meta != nil && (found.MinTime < meta.MinTime || found.MaxTime > meta.MaxTime) {
		fault("the chunk has samples from %d to %d, outside of the block's range from %d to %d",
			found.MinTime, found.MaxTime, meta.MinTime, meta.MaxTime)
	}
	if counts {
		sum.FloatSamples += found.Floats
		sum.HistogramSamples += found.Histograms
		sum.MinTime, sum.MaxTime = min(sum.MinTime, found.MinTime), max(sum.MaxTime, found.MaxTime)
	}
}
