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

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/record"
	"github.com/prometheus/prometheus/tsdb/wlog"
)

// DirName is where Prometheus keeps the write log of samples in order; wlog.WblDirName is that of samples out of order.
const DirName = "wal"

// maxMissingSegments bounds how many empty files replace missing segments: 8,192 segments are 1 TiB of log.
const maxMissingSegments = 8192

// tenantLogs is what a scan found in the write logs of one tenant: the newest checkpoint, "wal" and "wbl", the order of replay.
type tenantLogs struct {
	dir       string
	segments  []segmentScan
	refs      refReader
	exemplars bool // a record holds some
}

type segmentScan struct {
	log     string // its folder relative to the tenant's, with slashes
	index   int
	path    string
	size    int64
	missing bool // there is no file, though others follow; Prometheus refuses to open such a log
	bad     []badStretch
}

// badStretch is a part of a segment that no record can be read from.
type badStretch struct {
	off, end int64
	reason   error
	tail     bool // no readable record follows in the segment
}

// scanLogs reads all logs of the tenant and changes nothing. With deep it also decodes each record, as replay will.
func scanLogs(ctx context.Context, dir string, deep bool) (*tenantLogs, error) {
	t := &tenantLogs{dir: dir, refs: newRefReader()}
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

// scan reads the segments of one log from number first on; -1 begins with the lowest there is.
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
			return fmt.Errorf("%s lacks %d segments from %d on", log, n-next, next)
		}
		for ; next < n; next++ {
			t.segments = append(t.segments, segmentScan{
				log: log, index: next, path: wlog.SegmentName(dir, next), missing: true,
				bad: []badStretch{{reason: errors.New("segment file is missing")}},
			})
		}
		next = n + 1
		if n < first {
			continue // a leftover that the checkpoint replaces
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		s := segmentScan{log: log, index: n, path: wlog.SegmentName(dir, n)}
		s.bad, s.size, err = scanSegment(s.path, func(rec []byte) error {
			t.exemplars = t.exemplars || t.refs.dec.Type(rec) == record.Exemplars
			if !deep {
				return nil
			}
			return t.refs.read(rec)
		})
		if err != nil {
			return fmt.Errorf("scan %s: %w", s.path, err)
		}
		t.segments = append(t.segments, s)
	}
	return nil
}

// SegmentNumbers lists the segment files of a log in ascending order; other names are ignored as Prometheus does.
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

func (t *tenantLogs) bytes() (n int64) {
	for _, s := range t.segments {
		n += s.size
	}
	return n
}

// damages splits what the scan found into torn tails of the newest segments, which a kill leaves, and the rest.
func (t *tenantLogs) damages() (torn, lost []Damage) {
	for i, s := range t.segments {
		for _, b := range s.bad {
			d := Damage{Log: s.log, Segment: s.index, Offset: b.off, Bytes: b.end - b.off, Reason: b.reason.Error()}
			// A crash while opening leaves empty segments behind the newest. Checkpoints are synced before they get their name: no
			// kill tears them.
			newest := !slices.ContainsFunc(t.segments[i+1:], func(n segmentScan) bool { return n.log == s.log && n.size > 0 })
			if b.tail && newest && !strings.Contains(s.log, "/") {
				torn = append(torn, d)
			} else {
				lost = append(lost, d)
			}
		}
	}
	return torn, lost
}

// Prometheus writes logs in pages of fragments: type (1 byte), length (2, big endian), CRC-32C (4), data. A record is one
// fragment or several. Zeros fill up a page.
const (
	logPageSize     = 32 << 10
	logHeaderSize   = 7
	logFragmentType = 0b111
	logFullRecord   = 1
)

// scanSegment calls visit with each record that can be read, in order, and returns the stretches between them. The record is
// valid until visit returns; an error of visit makes it part of a bad stretch. err means that the file could not be read.
func scanSegment(path string, visit func(rec []byte) error) (bad []badStretch, size int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	bad, err = scanRecords(f, info.Size(), visit)
	return bad, info.Size(), err
}

// scanRecords reads a segment with Prometheus' reader, which stops at the first fault, and goes on behind the fragment that the
// broken record began with.
func scanRecords(f io.ReaderAt, size int64, visit func(rec []byte) error) (bad []badStretch, err error) {
	damaged := false // the last stretch of bad has no end yet
	fault := func(off int64, reason error) {
		if !damaged {
			damaged, bad = true, append(bad, badStretch{off: off, end: size, reason: reason, tail: true})
		}
	}
	for pos := int64(0); pos < size; {
		page := pos - pos%logPageSize
		r := newRecordReader(f, pos, size)
		for r.Next() {
			end := page + r.Offset()
			if end == pos {
				continue // the placeholder
			}
			if err := visit(r.Record()); err != nil {
				fault(pos, err)
			} else if damaged {
				damaged, bad[len(bad)-1].end, bad[len(bad)-1].tail = false, pos, false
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
				reason = errors.New("last record is torn") // Prometheus overlooks that when zeros follow
			}
			fault(pos, reason)
			pos = next
		}
	}
	return bad, nil
}

// newRecordReader returns Prometheus' reader from pos on. The reader has to begin with a page, so that a record without meaning
// stands for what is before pos.
func newRecordReader(f io.ReaderAt, pos, size int64) *wlog.Reader {
	var placeholder []byte
	if n := pos % logPageSize; n > 0 {
		placeholder = make([]byte, n)
		placeholder[0] = logFullRecord
		binary.BigEndian.PutUint16(placeholder[1:], uint16(n-logHeaderSize))
		binary.BigEndian.PutUint32(placeholder[3:], crc32.Checksum(placeholder[logHeaderSize:], crc32.MakeTable(crc32.Castagnoli)))
	}
	padding := make([]byte, (logPageSize-size%logPageSize)%logPageSize)
	return wlog.NewReader(io.MultiReader(bytes.NewReader(placeholder),
		bufio.NewReaderSize(io.NewSectionReader(f, pos, size-pos), 4*logPageSize), bytes.NewReader(padding)))
}

// skipFragment returns where the fragment at pos ends. That is the next page for padding and for a length that cannot be right.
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

// refReader decodes the records of logs and knows the highest references in them: of the records that define series, and of all
// others.
type refReader struct {
	defined, used uint64

	dec       record.Decoder
	series    []record.RefSeries
	samples   []record.RefSample
	hists     []record.RefHistogramSample
	fhists    []record.RefFloatHistogramSample
	exemplars []record.RefExemplar
	markers   []record.RefMmapMarker
}

func newRefReader() refReader {
	return refReader{dec: record.NewDecoder(labels.NewSymbolTable(), slog.New(slog.DiscardHandler))}
}

// read decodes rec as replay does; an error is one that replay would stop at. Replay skips records of a kind that it does not
// know.
func (r *refReader) read(rec []byte) (err error) {
	switch r.dec.Type(rec) {
	case record.Series:
		r.series, err = r.dec.Series(rec, r.series[:0])
		raise(&r.defined, r.series, func(s *record.RefSeries) chunks.HeadSeriesRef { return s.Ref })
	case record.Samples, record.SamplesV2:
		r.samples, err = r.dec.Samples(rec, r.samples[:0])
		raise(&r.used, r.samples, func(s *record.RefSample) chunks.HeadSeriesRef { return s.Ref })
	case record.HistogramSamples, record.CustomBucketsHistogramSamples, record.HistogramSamplesV2:
		r.hists, err = r.dec.HistogramSamples(rec, r.hists[:0])
		raise(&r.used, r.hists, func(s *record.RefHistogramSample) chunks.HeadSeriesRef { return s.Ref })
		clear(r.hists)
	case record.FloatHistogramSamples, record.CustomBucketsFloatHistogramSamples, record.FloatHistogramSamplesV2:
		r.fhists, err = r.dec.FloatHistogramSamples(rec, r.fhists[:0])
		raise(&r.used, r.fhists, func(s *record.RefFloatHistogramSample) chunks.HeadSeriesRef { return s.Ref })
		clear(r.fhists)
	case record.Exemplars:
		r.exemplars, err = r.dec.Exemplars(rec, r.exemplars[:0])
		raise(&r.used, r.exemplars, func(s *record.RefExemplar) chunks.HeadSeriesRef { return s.Ref })
	case record.MmapMarkers:
		r.markers, err = r.dec.MmapMarkers(rec, r.markers[:0])
		raise(&r.used, r.markers, func(s *record.RefMmapMarker) chunks.HeadSeriesRef { return s.Ref })
	case record.Tombstones:
		_, err = r.dec.Tombstones(rec, nil)
	case record.Metadata:
		_, err = r.dec.Metadata(rec, nil)
	}
	return err
}

func raise[T any](highest *uint64, items []T, ref func(*T) chunks.HeadSeriesRef) {
	for i := range items {
		*highest = max(*highest, uint64(ref(&items[i])))
	}
}
