package wal

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/encoding"
	"github.com/prometheus/prometheus/tsdb/record"
	"github.com/prometheus/prometheus/tsdb/wlog"
)

// DirName is the directory in which Prometheus stores the WAL for in-order samples. The log for
// out-of-order samples is in wlog.WblDirName.
const DirName = "wal"

// maxMissingSegments limits the number of consecutive missing segments that a repair replaces with
// empty files. 8,192 segments correspond to 1 TiB of WAL.
const maxMissingSegments = 8192

// tenantLogs is the result of scanning the logs of one tenant. Its segments are in replay order:
// the newest checkpoint, the WAL, and the WBL.
type tenantLogs struct {
	dir          string
	segments     []segmentScan
	refs         refReader
	hasExemplars bool // true if any record contains exemplars
}

// segmentScan is the result of scanning one segment file.
type segmentScan struct {
	log   string // directory of the log, relative to the tenant's directory, with slashes
	index int
	path  string
	size  int64
	// missing is true if the file does not exist although later segments do. Prometheus cannot open
	// a log with such a gap.
	missing bool
	corrupt []corruptRange
	// unsafeMarkers is true if the segment has zero markers that can make a replay lose samples.
	unsafeMarkers bool
}

// corruptRange is a byte range [off, end) of a segment that contains no readable record.
type corruptRange struct {
	off, end int64
	reason   error
	tail     bool // true if no readable record follows in the segment
}

// scanLogs checks a tenant's WAL, last checkpoint and out-of-order WAL for corruption, without
// changing them. It always verifies the checksums. If the "deep" argument is true, it also decodes
// each record. If history is not nil, it receives all series records.
func scanLogs(ctx context.Context, dir string, deep bool, history *seriesHistory) (*tenantLogs, error) {
	t := &tenantLogs{dir: dir, refs: newRefReader()}
	t.refs.history = history
	first := 0
	checkpoint, index, err := wlog.LastCheckpoint(filepath.Join(dir, DirName))
	switch {
	case err == nil:
		first = index + 1
		if err := t.scan(ctx, DirName+"/"+filepath.Base(checkpoint), 0, deep); err != nil {
			return nil, err
		}
	case !errors.Is(err, record.ErrNotFound) && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	}

	if err := t.scan(ctx, DirName, first, deep); err != nil {
		return nil, err
	}
	return t, t.scan(ctx, wlog.WblDirName, -1, deep)
}

// scan checks the segment files of a WAL for corruption, and records one result per file in
// t.segments. The "log" argument names the WAL's subdirectory of t.dir. Segments with numbers below
// "first" are skipped, because a checkpoint has replaced them. Pass -1 to check all segments.
func (t *tenantLogs) scan(ctx context.Context, log string, first int, deep bool) error {
	dir := filepath.Join(t.dir, log)
	numbers, err := SegmentNumbers(dir)
	if err != nil || len(numbers) == 0 {
		return err
	}

	next := min(first, numbers[0])
	if first < 0 {
		next = numbers[0]
	}

	for _, n := range numbers {
		if n-next > maxMissingSegments {
			return fmt.Errorf("WAL %s is missing %d segments, starting at segment %d", log, n-next, next)
		}
		for ; next < n; next++ {
			t.segments = append(t.segments, segmentScan{
				log: log, index: next, path: wlog.SegmentName(dir, next), missing: true,
				corrupt: []corruptRange{{reason: errors.New("WAL segment file is missing")}},
			})
		}

		next = n + 1
		if n < first {
			continue // The checkpoint replaces this segment.
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		s := segmentScan{log: log, index: n, path: wlog.SegmentName(dir, n)}
		s.corrupt, s.size, err = scanSegment(s.path, func(rec []byte) error {
			kind := t.refs.dec.Type(rec)
			t.hasExemplars = t.hasExemplars || kind == record.Exemplars
			decode := deep || kind == record.MmapMarkers || kind == record.Series && t.refs.history != nil
			if !decode {
				return nil
			}
			if err := t.refs.read(rec); err != nil {
				return err
			}
			// Each out-of-order compaction starts a segment, and deletes the earlier ones when it has finished.
			// The markers of the oldest segment therefore discard only samples that are in blocks.
			s.unsafeMarkers = s.unsafeMarkers || n > numbers[0] && t.refs.hasZeroMarker(rec)
			return nil
		})
		if err != nil {
			return fmt.Errorf("scan %s: %w", s.path, err)
		}
		t.segments = append(t.segments, s)
	}
	return nil
}

// SegmentNumbers returns the numbers of the segment files in dir, in ascending order. Like
// Prometheus, it ignores files with other names. A missing directory has no segments.
func SegmentNumbers(dir string) ([]int, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var numbers []int
	for _, e := range entries {
		if n, err := strconv.ParseUint(e.Name(), 10, 31); err == nil && !e.IsDir() {
			numbers = append(numbers, int(n))
		}
	}
	slices.Sort(numbers)
	return numbers, nil
}

// size returns the total size of all scanned segments in bytes.
func (t *tenantLogs) size() (n int64) {
	for _, s := range t.segments {
		n += s.size
	}
	return n
}

// classify separates harmless WAL corruption from possible data loss. The first result holds
// incomplete records at the end of a log, which are normal after a crash. The second holds all
// other corruption, which may have destroyed acknowledged samples.
func (t *tenantLogs) classify() (torn, lost []Corruption) {
	for i, s := range t.segments {
		for _, b := range s.corrupt {
			d := Corruption{Log: s.log, Segment: s.index, Offset: b.off, Bytes: b.end - b.off, Reason: b.reason.Error()}
			// A crash during an open leaves empty segments after the newest one, so these are
			// ignored. A crash cannot tear a checkpoint, because Prometheus syncs it before it
			// renames it.
			newest := !slices.ContainsFunc(t.segments[i+1:],
				func(n segmentScan) bool { return n.log == s.log && n.size > 0 })
			if b.tail && newest && !strings.Contains(s.log, "/") {
				torn = append(torn, d)
			} else {
				lost = append(lost, d)
			}
		}
	}
	return torn, lost
}

// These constants describe the format of a Prometheus WAL segment. A segment consists of pages,
// which hold fragments and are padded with zeros. A fragment consists of a type (1 byte), a length
// (2 bytes, big-endian), a CRC-32C (4 bytes) and data. A record consists of one or more fragments.
const (
	logPageSize     = 32 << 10
	logHeaderSize   = 7
	logFragmentType = 0b111
	logFullRecord   = 1
)

// scanSegment calls visit for each readable record of a segment file, in order. It returns the
// corrupt ranges between the records, and the size of the file. A record is valid only until visit
// returns. If visit returns an error, the record counts as corrupt. scanSegment returns an error
// only if it cannot read the file.
func scanSegment(path string, visit func(rec []byte) error) (corrupt []corruptRange, size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	corrupt, err = scanRecords(f, info.Size(), visit)
	return corrupt, info.Size(), err
}

// scanRecords implements scanSegment. It uses Prometheus' WAL reader, which stops at the first
// corrupt record. scanRecords then starts a new reader after the first fragment of that record.
func scanRecords(f io.ReaderAt, size int64, visit func(rec []byte) error) (corrupt []corruptRange, err error) {
	inCorruptRange := false // true while the end of the last corrupt range is unknown
	markCorrupt := func(off int64, reason error) {
		if !inCorruptRange {
			inCorruptRange, corrupt = true, append(corrupt,
				corruptRange{off: off, end: size, reason: reason, tail: true})
		}
	}

	for pos := int64(0); pos < size; {
		page := pos - pos%logPageSize
		r := newRecordReader(f, pos, size)
		for r.Next() {
			end := page + r.Offset()
			if end == pos {
				continue // This is the placeholder record from newRecordReader.
			}
			if err := visit(r.Record()); err != nil {
				markCorrupt(pos, err)
			} else if inCorruptRange {
				inCorruptRange, corrupt[len(corrupt)-1].end, corrupt[len(corrupt)-1].tail = false, pos, false
			}
			pos = end
		}

		reason := r.Err()
		if _, failed := errors.AsType[*fs.PathError](reason); failed {
			return nil, reason
		}

		next, padding, err := skipFragment(f, pos)
		for ; reason == nil && padding && err == nil && pos < size; next, padding, err = skipFragment(f, pos) {
			pos = next
		}
		if err != nil {
			return nil, err
		}

		if pos < size {
			if reason == nil {
				// Prometheus does not detect a torn record that is followed by zeros.
				reason = errors.New("last record is torn (incompletely written)")
			}
			markCorrupt(pos, reason)
			pos = next
		}
	}
	return corrupt, nil
}

// newRecordReader returns a Prometheus WAL reader that starts at offset pos. That reader must start
// at a page boundary, so a placeholder record replaces the bytes between the boundary and pos.
func newRecordReader(f io.ReaderAt, pos, size int64) *wlog.Reader {
	var placeholder []byte
	if n := pos % logPageSize; n > 0 {
		placeholder = make([]byte, n)
		placeholder[0] = logFullRecord
		binary.BigEndian.PutUint16(placeholder[1:], uint16(n-logHeaderSize))
		binary.BigEndian.PutUint32(placeholder[3:],
			crc32.Checksum(placeholder[logHeaderSize:], crc32.MakeTable(crc32.Castagnoli)))
	}

	padding := make([]byte, (logPageSize-size%logPageSize)%logPageSize)
	return wlog.NewReader(io.MultiReader(bytes.NewReader(placeholder),
		bufio.NewReaderSize(io.NewSectionReader(f, pos, size-pos), 4*logPageSize), bytes.NewReader(padding)))
}

// skipFragment reads the header of the WAL record fragment at offset pos, and returns:
//   - end: the offset after the fragment. For padding or an invalid length, this is the start of
//     the next WAL page.
//   - padding: whether the fragment is only filler for the rest of the page.
func skipFragment(f io.ReaderAt, pos int64) (end int64, padding bool, err error) {
	var header [logHeaderSize]byte
	if _, err := f.ReadAt(header[:], pos); err != nil && !errors.Is(err, io.EOF) {
		return 0, false, err
	}

	nextPage := pos - pos%logPageSize + logPageSize
	padding = header[0]&logFragmentType == 0
	end = pos + logHeaderSize + int64(binary.BigEndian.Uint16(header[1:]))
	if padding || end > nextPage {
		end = nextPage
	}
	return end, padding, nil
}

// refReader decodes WAL records and tracks the highest series ID (the TSDB's series reference) that
// occurs in them.
type refReader struct {
	// defined is the highest reference in a series record. used is the highest reference in a
	// record of samples, exemplars or chunk markers.
	defined, used uint64
	history       *seriesHistory // may be nil

	dec       record.Decoder
	samples   []record.RefSample
	hists     []record.RefHistogramSample
	fhists    []record.RefFloatHistogramSample
	exemplars []record.RefExemplar
	markers   []record.RefMmapMarker
}

func newRefReader() refReader {
	return refReader{dec: record.NewDecoder(labels.NewSymbolTable(), slog.New(slog.DiscardHandler))}
}

// read decodes one WAL record in the same way as Prometheus' WAL replay. It returns an error if the
// replay would stop at this record. Records of unknown types are skipped.
func (r *refReader) read(rec []byte) (err error) {
	switch r.dec.Type(rec) {
	case record.Series:
		err = r.readSeries(rec)
	case record.Samples, record.SamplesV2:
		r.samples, err = r.dec.Samples(rec, r.samples[:0])
		updateMaxRef(&r.used, r.samples, func(s *record.RefSample) chunks.HeadSeriesRef { return s.Ref })
	case record.HistogramSamples, record.CustomBucketsHistogramSamples, record.HistogramSamplesV2:
		r.hists, err = r.dec.HistogramSamples(rec, r.hists[:0])
		updateMaxRef(&r.used, r.hists, func(s *record.RefHistogramSample) chunks.HeadSeriesRef { return s.Ref })
		clear(r.hists)
	case record.FloatHistogramSamples, record.CustomBucketsFloatHistogramSamples, record.FloatHistogramSamplesV2:
		r.fhists, err = r.dec.FloatHistogramSamples(rec, r.fhists[:0])
		updateMaxRef(&r.used, r.fhists, func(s *record.RefFloatHistogramSample) chunks.HeadSeriesRef { return s.Ref })
		clear(r.fhists)
	case record.Exemplars:
		r.exemplars, err = r.dec.Exemplars(rec, r.exemplars[:0])
		updateMaxRef(&r.used, r.exemplars, func(s *record.RefExemplar) chunks.HeadSeriesRef { return s.Ref })
	case record.MmapMarkers:
		r.markers, err = r.dec.MmapMarkers(rec, r.markers[:0])
		updateMaxRef(&r.used, r.markers, func(s *record.RefMmapMarker) chunks.HeadSeriesRef { return s.Ref })
	case record.Tombstones:
		_, err = r.dec.Tombstones(rec, nil)
	case record.Metadata:
		_, err = r.dec.Metadata(rec, nil)
	}
	return err
}

// readSeries checks a series record without building its labels, which would take a tenth of the time of a start.
// Each series is a reference, a number of labels, and the name and value of each label with their lengths.
func (r *refReader) readSeries(rec []byte) error {
	d := encoding.Decbuf{B: rec[1:]}
	for d.Len() > 0 {
		ref, rest := d.Be64(), d.Get()
		for n := d.Uvarint(); n > 0 && d.Err() == nil; n-- {
			d.UvarintBytes()
			d.UvarintBytes()
		}
		if d.Err() != nil {
			return d.Err()
		}
		if r.defined = max(r.defined, ref); r.history != nil {
			r.history.add(ref, xxhash.Sum64(rest[:len(rest)-d.Len()]))
		}
	}
	return nil
}

// updateMaxRef sets *highest to the largest series reference (numeric series ID) in items, unless
// *highest is already larger.
func updateMaxRef[T any](highest *uint64, items []T, ref func(*T) chunks.HeadSeriesRef) {
	for i := range items {
		*highest = max(*highest, uint64(ref(&items[i])))
	}
}
