// Package cache provides the caches that speed up reading blocks from object storage. Memory is a
// generic in-memory cache, and Disk caches byte ranges of objects on a local disk. Ranges reads
// byte ranges from a bucket through a Disk. A caller that detects corrupt bytes bypasses the cache
// with Ranges.Refetch. Package reader decides which data to cache.
package cache

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// ErrShort indicates that the bucket returned fewer or more bytes than requested. Either the
// response was truncated, or the object does not have the expected size. The caller should retry,
// and treat the object as corrupt if the error persists.
var ErrShort = errors.New("object has an unexpected size")

// ErrSpan indicates that a requested byte range lies outside of the object. The index from which
// the range was taken is corrupt or wrong.
var ErrSpan = errors.New("requested byte range is outside of the object")

// ErrLocked is returned by OpenDisk if another process uses the cache directory.
var ErrLocked = errors.New("cache directory is in use by another process")

const (
	// maxRequestsPerRead limits the concurrent bucket requests of one Ranges.Read call.
	maxRequestsPerRead = 16
	// maxRequests limits the concurrent bucket requests of all Ranges.Read calls, and thereby the
	// number of connections to the object store.
	maxRequests = 256
)

// Ranges reads byte ranges of immutable objects from the disk cache, and from the bucket on a miss.
// It is safe for concurrent use. The requests that a Read starts finish before it returns.
type Ranges struct {
	bkt     bucket.Bucket
	disk    *Disk // nil if there is no disk cache
	metrics *rangesMetrics
	gets    *semaphore.Weighted

	flights *Memory[flightKey, fetch] // has a budget of 0 and only deduplicates concurrent requests
}

// flightKey identifies identical bucket requests, which can share one response.
type flightKey struct {
	obj   Object
	span  Span
	parts string // encoded offsets and lengths of the requested parts
}

// NewRanges returns a reader for byte ranges of the objects in bkt. It stores the data in the given
// disk cache. If the disk argument is nil, nothing is cached.
func NewRanges(bkt bucket.Bucket, disk *Disk, reg prometheus.Registerer) *Ranges {
	return &Ranges{
		bkt: bkt, disk: disk, metrics: newRangesMetrics(reg),
		gets:    semaphore.NewWeighted(maxRequests),
		flights: NewMemory[flightKey]("a range", 0, func(fetch) int64 { return 0 }, nil),
	}
}

// Read returns the bytes of each span of obj, in the order of spans. Spans may overlap or repeat.
//
// Uncached ranges are merged across gaps of up to 256 KiB, split at 8 MiB, and requested in
// parallel, so a Read typically takes one round trip. Identical requests of concurrent Read calls
// are sent only once.
//
// The returned slices may share memory and must not be modified. They remain valid indefinitely and
// together retain at most 1/8 more bytes than requested.
//
// On failure, Read returns no data, and the error includes the key and range. The error is ErrSpan
// if a span is outside of obj, ErrShort if the object or response is truncated, bucket.ErrNotFound
// if the object does not exist, or another bucket error.
func (r *Ranges) Read(ctx context.Context, obj Object, spans []Span) ([][]byte, error) {
	return r.read(ctx, obj, spans, false)
}

// Refetch reads the given byte ranges of obj from the bucket, even if they are cached, and replaces
// the cached bytes. Callers use it if the bytes returned by Read failed validation.
func (r *Ranges) Refetch(ctx context.Context, obj Object, spans []Span) ([][]byte, error) {
	return r.read(ctx, obj, spans, true)
}

func (r *Ranges) read(ctx context.Context, obj Object, spans []Span, refetch bool) ([][]byte, error) {
	for _, s := range spans {
		if s.Offset < 0 || s.Length < 0 || s.Offset > obj.Size || s.Length > obj.Size-s.Offset {
			return nil, fmt.Errorf("cannot read %s, offset %d, length %d: %w of %d bytes",
				obj.Key, s.Offset, s.Length, ErrSpan, obj.Size)
		}
	}

	into, missing := r.fromDisk(obj, spans, refetch)
	if cost := readcost.Of(ctx); cost != nil {
		for _, to := range into {
			cost.Add(readcost.CachedBytes, int64(len(to.data)))
		}
		for _, p := range missing {
			cost.Add(readcost.CachedBytes, -p.Length)
		}
	}

	fetches := planFetches(missing)
	err := parallel.Each(ctx, len(fetches), maxRequestsPerRead, func(ctx context.Context, i int) error {
		return r.fetch(ctx, obj, fetches[i], refetch)
	})
	if err != nil {
		return nil, err
	}

	out := sliceSpans(into, spans)
	for _, data := range out {
		r.metrics.requested.Add(float64(len(data)))
	}
	return out, nil
}

// fromDisk allocates buffers for the requested byte ranges and fills them from the disk cache. It
// returns the buffers and the ranges that must still be fetched from the bucket.
func (r *Ranges) fromDisk(obj Object, spans []Span, refetch bool) (into []region, missing []part) {
	if r.disk != nil {
		filled := allocRegions(spans)
		var uncached []part
		if r.disk.runWithTimeout(func(progress func()) { uncached = r.fill(obj, filled, refetch, progress) }) {
			return filled, uncached
		}
	}

	into = allocRegions(spans) // Use new buffers, because a timed-out disk read may still write to the old ones.
	for _, to := range into {
		missing = append(missing, part{Span{to.offset, int64(len(to.data))}, to.data})
	}
	return into, missing
}

// fill copies an object's bytes from the disk cache into the given buffers. It returns the byte
// ranges that were not cached, which the caller must download. If refetch is true, fill instead
// evicts the requested ranges from the cache, so that all of them must be downloaded.
func (r *Ranges) fill(obj Object, into []region, refetch bool, progress func()) (missing []part) {
	disk := r.disk.reader(obj)
	defer disk.close()
	for _, to := range into {
		whole := Span{to.offset, int64(len(to.data))}
		uncached := []Span{whole}
		if refetch {
			r.disk.Drop(obj, whole)
		} else {
			uncached = disk.read(to.offset, to.data)
		}

		found := whole.Length
		for _, s := range uncached {
			found -= s.Length
			missing = append(missing, part{s, to.bytes(s)})
		}
		r.metrics.fromDisk.Add(float64(found))
		// Report progress after each buffer, because the buffers can total hundreds of megabytes.
		progress()
	}
	return missing
}

// fetch reads the byte range described by f from object storage into the buffers of f. If an
// identical read is already in flight, fetch copies that result instead, unless refetch is true.
func (r *Ranges) fetch(ctx context.Context, obj Object, f fetch, refetch bool) error {
	if refetch {
		return r.get(ctx, obj, f)
	}

	var parts []byte
	for _, p := range f.parts {
		parts = binary.AppendVarint(binary.AppendVarint(parts, p.Offset), p.Length)
	}
	own := false
	done, err := r.flights.Get(ctx, flightKey{obj, f.Span, string(parts)}, func(ctx context.Context) (fetch, error) {
		own = true
		return f, r.get(ctx, obj, f)
	})
	if err != nil || own {
		return err
	}

	r.metrics.coalesced.Inc()
	for i, p := range f.parts {
		copy(p.data, done.parts[i].data)
	}
	return nil
}

// get downloads the byte range f of an object from the bucket, and stores the needed parts of it in
// the disk cache.
func (r *Ranges) get(ctx context.Context, obj Object, f fetch) error {
	err := r.gets.Acquire(ctx, 1)
	if err == nil {
		err = r.receive(ctx, obj, f)
		r.gets.Release(1)
	}
	if err != nil {
		return fmt.Errorf("read %s, offset %d, length %d: %w", obj.Key, f.Offset, f.Length, err)
	}

	if r.disk != nil {
		r.disk.runWithTimeout(func(progress func()) {
			for _, p := range f.parts {
				r.disk.Write(obj, p.Offset, p.data, progress)
			}
		})
	}
	return nil
}

// receive reads one byte range of obj from the bucket and copies it into the buffers in f.parts. It
// discards bytes that belong to none of these buffers.
func (r *Ranges) receive(ctx context.Context, obj Object, f fetch) error {
	body, err := r.bkt.GetRange(ctx, obj.Key, f.Offset, f.Length)
	if err != nil {
		return err
	}
	defer body.Close()

	at := f.Offset
	defer func() { r.metrics.fetched.Add(float64(at - f.Offset)) }()
	for _, p := range f.parts {
		n, err := bucket.Skip(body, p.Offset-at)
		at += n
		if err == nil {
			var n int
			n, err = io.ReadFull(body, p.data)
			at += int64(n)
		}
		if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
			return fmt.Errorf("%w: the bucket's response ended after %d bytes, before the end of the requested range",
				ErrShort, at-f.Offset)
		}
		if err != nil {
			return err
		}
	}

	// Read to EOF to detect an oversized response and to allow the connection to be reused.
	switch n, err := io.CopyN(io.Discard, body, 1); {
	case n > 0:
		return fmt.Errorf("%w: the bucket's response is longer than requested", ErrShort)
	case !errors.Is(err, io.EOF):
		return err
	}
	return nil
}

const (
	// maxGap is the largest gap between two ranges that is downloaded to save a request. A
	// connection transfers about this many bytes during a short round trip. The gap is discarded
	// while reading and uses no memory.
	maxGap = 256 << 10
	// maxFetch is the maximum size of one request, so that a long range is downloaded over several
	// connections in parallel.
	maxFetch = 8 << 20
	// gapDivisor limits the memory wasted when nearby byte ranges share one buffer. The gaps
	// between the ranges may total at most 1/gapDivisor of the requested bytes.
	gapDivisor = 8
)

// Object identifies an immutable bucket object by key and size. Objects with the same key but
// different sizes are cached separately.
type Object struct {
	Key  string
	Size int64
}

// Span is the byte range [Offset, Offset+Length) of an object.
type Span struct{ Offset, Length int64 }

func (s Span) end() int64 { return s.Offset + s.Length }

// region is a buffer for a contiguous byte range of an object. The regions of one read are sorted
// and do not overlap.
type region struct {
	offset int64
	data   []byte
}

// bytes returns the part of r's buffer that holds the byte range s. The range must lie within r.
func (r region) bytes(s Span) []byte {
	from := s.Offset - r.offset
	return r.data[from : from+s.Length : from+s.Length]
}

// part is a span of an object and the buffer that receives its bytes.
type part struct {
	Span

	data []byte
}

// fetch describes one bucket range request, which may combine several nearby byte ranges. parts
// lists these ranges and their destination buffers, sorted by offset.
type fetch struct {
	Span

	parts []part
}

// allocRegions allocates the buffers for reading the given byte ranges, so that each range lies
// within one buffer. Overlapping ranges always share a buffer. Nearby ranges share a buffer if the
// gaps between them add at most 1/8 to its size, up to about maxFetch bytes.
func allocRegions(spans []Span) []region {
	order := slices.Clone(spans)
	slices.SortFunc(order, func(a, b Span) int { return cmp.Compare(a.Offset, b.Offset) })

	var merged []Span
	wanted := int64(0) // requested bytes of the last merged span, excluding gaps
	for _, s := range order {
		if s.Length == 0 {
			continue
		}
		if len(merged) > 0 {
			last := &merged[len(merged)-1]
			gap := s.Offset - last.end()
			kept := last.Length - wanted
			if gap < 0 || last.Length < maxFetch && kept+gap <= wanted/gapDivisor {
				wanted += max(0, s.end()-max(last.end(), s.Offset))
				last.Length = max(last.end(), s.end()) - last.Offset
				continue
			}
		}
		merged = append(merged, s)
		wanted = s.Length
	}

	out := make([]region, len(merged))
	for i, s := range merged {
		out[i] = region{offset: s.Offset, data: make([]byte, s.Length)}
	}
	return out
}

// sliceSpans returns the bytes of each span (a byte range of an object) without copying them. The
// results point into the given regions, which must be the buffers that allocRegions created for
// these spans.
func sliceSpans(in []region, spans []Span) [][]byte {
	out := make([][]byte, len(spans))
	for i, s := range spans {
		if s.Length == 0 {
			out[i] = []byte{}
			continue
		}
		at, found := slices.BinarySearchFunc(in, s.Offset,
			func(r region, at int64) int { return cmp.Compare(r.offset, at) })
		if !found {
			at-- // Use the last region that starts before the span.
		}
		out[i] = in[at].bytes(s)
	}
	return out
}

// planFetches groups the byte ranges to download into bucket requests. The ranges must be sorted
// and must not overlap.
func planFetches(parts []part) []fetch {
	var out []fetch
	for _, p := range parts {
		for p.Length > 0 {
			n := len(out)
			if n == 0 || p.Offset-out[n-1].end() > maxGap || p.Offset-out[n-1].Offset >= maxFetch {
				out = append(out, fetch{Span: Span{Offset: p.Offset}})
				n++
			}
			f := &out[n-1]
			take := min(p.Length, f.Offset+maxFetch-p.Offset)
			f.parts = append(f.parts, part{Span{p.Offset, take}, p.data[:take:take]})
			f.Length = p.Offset + take - f.Offset
			p = part{Span{p.Offset + take, p.Length - take}, p.data[take:]}
		}
	}
	return out
}
