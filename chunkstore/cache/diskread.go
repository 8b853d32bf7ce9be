package cache

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// errChecksum indicates that data in the disk cache does not match its checksum.
var errChecksum = errors.New("checksum mismatch")

// diskReader reads several byte ranges of one object from the disk cache. Consecutive ranges are
// usually close together, so it keeps the last cache file open and the last verified data in a
// buffer. It is not safe for concurrent use and must be closed.
type diskReader struct {
	d   *Disk
	obj Object

	part    *partFile // currently open part, or nil
	number  int64     // index of the open part within the object
	file    fileHandle
	extents []extent
	hit     bool // true if data was read from the open part

	buf     *[recordHeader + maxExtentBytes]byte
	checked *extent // verified extent whose data is in buf
}

func (d *Disk) reader(obj Object) *diskReader { return &diskReader{d: d, obj: obj} }

func (r *diskReader) close() {
	r.closePart()
	if r.buf != nil {
		r.d.buffers.Put(r.buf)
	}
}

// read copies the cached bytes at offset off of the object into dst. It returns the spans that are
// not cached, in order. The content of dst in these spans is undefined.
func (r *diskReader) read(off int64, dst []byte) (missing []Span) {
	missingBytes := int64(0)
	for at, end := off, off+int64(len(dst)); at < end; {
		s := Span{at, min(end, at-at%partBytes+partBytes) - at}
		for _, p := range r.readPart(s, dst[at-off:][:s.Length]) {
			missingBytes += p.Length
			if n := len(missing); n > 0 && missing[n-1].end() == p.Offset {
				missing[n-1].Length += p.Length
			} else {
				missing = append(missing, p)
			}
		}
		at = s.end()
	}

	r.d.metrics.hitBytes.Add(float64(int64(len(dst)) - missingBytes))
	r.d.metrics.missBytes.Add(float64(missingBytes))
	return missing
}

// readPart copies the byte range s of an object from the disk cache into dst. It returns the
// subranges that are not cached. Large objects are cached in several files, and s must not span
// more than one file.
func (r *diskReader) readPart(s Span, dst []byte) (missing []Span) {
	if !r.openPart(s.Offset) {
		return []Span{s}
	}

	for at := s.Offset; at < s.end(); {
		x, length := covering(r.extents, at%partBytes, s.end()-at)
		if x == nil {
			missing = append(missing, Span{at, length})
		} else if err := r.fill(x, at%partBytes, dst[at-s.Offset:][:length]); err != nil {
			r.d.discardUnreadable(r.part, err)
			r.closePart()
			return []Span{s}
		}
		r.hit = r.hit || x != nil
		at += length
	}
	return missing
}

// openPart opens the cache file that covers offset off of the object, unless it is already open. It
// returns false if there is no such file or the cache is unavailable.
func (r *diskReader) openPart(off int64) bool {
	if r.part != nil && r.number == off/partBytes {
		return true
	}

	r.closePart()
	if !r.d.ready() {
		return false
	}

	key := newFileKey(r.obj, off)
	f, ok := r.d.files.find(key)
	if !ok {
		return false
	}

	file, err := r.d.env.open(r.d.path(f), os.O_RDONLY)
	if err != nil {
		r.d.discardUnreadable(f, err)
		return false
	}
	before := f.weight(0)
	r.part, r.number, r.file, r.extents = f, off/partBytes, file, f.loadExtents(file)
	if f.weight(0) != before { // The extents were loaded for the first time since startup.
		r.d.updateWeight(key)
	}
	return true
}

// closePart closes the open cache file, if any. It marks the file as recently used if any data was
// read from it.
func (r *diskReader) closePart() {
	if r.part == nil {
		return
	}
	if r.hit {
		r.d.files.Peek(r.part.key)
	}
	_ = r.file.Close() // The file is read-only.
	r.part, r.file, r.extents, r.hit, r.checked = nil, nil, nil, false, nil
}

// fill verifies the checksum of the cached byte range x, and copies the requested bytes from it
// into dst. The copy starts off - x.offset bytes into the range.
func (r *diskReader) fill(x *extent, off int64, dst []byte) error {
	if len(dst) == int(x.length) {
		return r.readExtent(x, dst)
	}

	if r.buf == nil {
		//nolint:forcetypeassert // the pool holds nothing else
		r.buf = r.d.buffers.Get().(*[recordHeader + maxExtentBytes]byte)
	}
	if r.checked != x {
		r.checked = nil
		if err := r.readExtent(x, r.buf[:x.length]); err != nil {
			return err
		}
		r.checked = x
	}
	copy(dst, r.buf[off-int64(x.offset):x.length])
	return nil
}

// readExtent reads the cached byte range x from disk into the given buffer, and verifies the
// checksum of the data.
func (r *diskReader) readExtent(x *extent, whole []byte) error {
	if n, err := r.file.ReadAt(whole, x.at); n < len(whole) && !errors.Is(err, io.EOF) {
		return err
	}
	if checksum(x.offset, whole) != x.crc {
		return errChecksum
	}
	return nil
}

// updateWeight recalculates how many bytes one file counts against the size limit of the disk
// cache. It is called after the file's contents have been scanned. If the cache now exceeds the
// limit, files are evicted.
func (d *Disk) updateWeight(key fileKey) {
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	if !d.closed {
		d.files.UpdateSize(key)
		d.removeEvicted()
	}
}

// discardUnreadable removes a cache file that could not be read and records the error. It does
// nothing if the file was evicted concurrently.
func (d *Disk) discardUnreadable(f *partFile, err error) {
	d.writeMu.Lock()
	defer d.writeMu.Unlock()
	if current, ok := d.files.find(f.key); !ok || current != f || d.closed {
		return
	}
	if errors.Is(err, errChecksum) {
		d.metrics.corrupt.Inc()
	} else if !errors.Is(err, fs.ErrNotExist) {
		d.recordFailure("read", err)
	}
	d.files.Discard(f.key)
	d.removeEvicted()
}
