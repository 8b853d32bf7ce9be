package packchunk

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/promql"
)

// maxCachedBytes limits the decoded timestamps that a Decoder keeps. It holds a day of about 10 targets
// that are scraped every 15 seconds.
const maxCachedBytes = 512 << 10

// cacheEntryBytes is the approximate memory of an entry of Decoder.cache, without its key and timestamps.
const cacheEntryBytes = 64

// Decoder decodes packed chunks. It keeps recently decoded timestamps, which halves the time for the other
// series of a target. The zero value is ready to use. It is not safe for concurrent use.
type Decoder struct {
	columns columnDecoder

	cache       map[string][]int64 // by encoded timestamps
	cachedBytes int
	timestamps  []int64 // backs the newest values of cache

	ends, values, corrections []int64
}

// Bytes returns the approximate memory that d holds. It does not exceed 3 MiB for chunks of an Encoder.
func (d *Decoder) Bytes() int {
	integers := cap(d.ends) + cap(d.values) + cap(d.corrections)
	return max(d.cachedBytes, 8*cap(d.timestamps)) + 8*integers + d.columns.bytes()
}

// Append decodes the samples of a chunk that lie in [mint, maxt], and appends them to dst. If it returns
// ErrCorrupt, it has appended nothing. It does not decode the values after maxt.
//
// Append never panics, but it cannot detect all corruption. The caller must have verified a checksum.
func (d *Decoder) Append(dst []promql.FPoint, chunk []byte, mint, maxt int64) ([]promql.FPoint, error) {
	encodedTimes, encodedValues, ok := split(chunk)
	if !ok {
		return dst, ErrCorrupt
	}
	times, ok := d.decodeTimes(encodedTimes)
	if !ok {
		return dst, ErrCorrupt
	}
	from, _ := slices.BinarySearch(times, mint)
	to, found := slices.BinarySearch(times, maxt)
	if found {
		to++
	}
	if from >= to {
		return dst, nil
	}

	values, ends, ok := d.decodeRuns(encodedValues, len(times), from, to)
	if !ok {
		return dst, ErrCorrupt
	}
	old := len(dst)
	dst = slices.Grow(dst, to-from)[:old+to-from]
	expand(dst[old:], times[from:to], values, ends, from)
	return dst, nil
}

// decodeTimes returns increasing timestamps. They are valid until the next call.
func (d *Decoder) decodeTimes(encoded []byte) (_ []int64, ok bool) {
	if times, ok := d.cache[string(encoded)]; ok {
		return times, true
	}
	c := &d.columns
	c.reset(encoded)
	n, t := c.count(MaxSamples), c.varint()
	if n == 0 {
		return nil, false
	}

	size := 8*n + len(encoded) + cacheEntryBytes
	if d.cache == nil {
		d.cache = map[string][]int64{}
	} else if d.cachedBytes+size > maxCachedBytes {
		clear(d.cache)
		d.cachedBytes, d.timestamps = 0, d.timestamps[:0]
	}
	if cap(d.timestamps)-len(d.timestamps) < n {
		// The cached lists keep the previous buffer.
		d.timestamps = make([]int64, 0, max(n, min(2*cap(d.timestamps), maxCachedBytes/8)))
	}

	times := d.timestamps[len(d.timestamps):][:n]
	times[0] = t
	c.list(times[1:], n-1, 0)
	for i, gap := range times[1:] {
		if t+gap <= t {
			return nil, false
		}
		t += gap
		times[i+1] = t
	}
	if !c.done() {
		return nil, false
	}
	d.timestamps = d.timestamps[:len(d.timestamps)+n]
	d.cache[string(encoded)] = times
	d.cachedBytes += size
	return times, true
}

// decodeRuns decodes the runs that overlap the samples [from, to) of a chunk with n samples. It returns
// the bits of each run's value, and the index of the first sample after each run.
func (d *Decoder) decodeRuns(encoded []byte, n, from, to int) (values, ends []int64, ok bool) {
	c := &d.columns
	c.reset(encoded)
	count, header := c.count(n), c.byte()
	s := scale(header &^ flagCorrected)
	if count == 0 || !s.valid() {
		return nil, nil, false
	}

	// Each run has a sample, so the first "to" runs suffice.
	ends = resize(&d.ends, min(count, to))
	lengths := ends[:min(count-1, to)]
	c.list(lengths, count-1, 0)
	last, end := 0, int64(0)
	for _, length := range lengths {
		if uint64(length-1) >= MaxSamples {
			return nil, nil, false
		}
		if end += length; end >= int64(to) {
			break
		}
		lengths[last] = end
		last++
	}
	if end >= int64(n) {
		return nil, nil, false // The last run would have no sample.
	}
	first, _ := slices.BinarySearch(ends[:last], int64(from)+1)
	ends[last] = int64(to)

	values = resize(&d.values, last+1)
	c.column(values, count)
	s.convert(values[first:])
	if header&flagCorrected != 0 {
		corrections := resize(&d.corrections, last+1)
		c.column(corrections, count)
		for i, correction := range corrections {
			values[i] += correction
		}
	}
	return values[first:], ends[first : last+1], c.done()
}

// longRun is the average length from which runs are expanded one by one.
const longRun = 16

// expand writes one point for each timestamp. Run i ends before the point ends[i]-skipped.
func expand(out []promql.FPoint, times, values, ends []int64, skipped int) {
	times, ends = times[:len(out)], ends[:len(values)]
	if len(out) >= longRun*len(values) {
		from := 0
		for run, v := range values {
			to := int(ends[run]) - skipped
			part := out[from:to]
			for i, t := range times[from:to] {
				part[i] = promql.FPoint{T: t, F: math.Float64frombits(uint64(v))}
			}
			from = to
		}
		return
	}

	// The ends of short runs are unpredictable, so this loop advances without a branch.
	run := 0
	for i, t := range times {
		out[i] = promql.FPoint{T: t, F: math.Float64frombits(uint64(values[run]))}
		run += int(uint64(ends[run]-int64(skipped+i+2)) >> 63) // 1 if the run ends after this point
	}
}
