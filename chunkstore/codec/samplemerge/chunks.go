package samplemerge

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/codec/xorchunk"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Run is a single chunk, or a group of chunks that overlap in time. When several copies of a
// series, such as replicas, are merged, their chunks are grouped into Runs that do not overlap each
// other.
//
// If the Chunk field is set, all chunks of the Run are identical to it, and it can be used as is.
// Otherwise the samples must be merged or trimmed when they are read.
type Run struct {
	chunks.Meta
	sources []storage.Series
	bytes   int // Total size of the source chunks.
	samples int // Total number of samples in the source chunks.
	// follows is true if the previous Run also directly precedes this Run in one of its sources.
	// Only then is the counter reset hint of the first sample valid.
	follows bool
	// startFields is true if mayHaveStartTimestamps is true for one of the source chunks.
	startFields bool
}

// ChunkBytes returns the total size in bytes of the encoded chunks in r. A Run holds either one
// chunk or a group of overlapping chunks.
func (r *Run) ChunkBytes() int {
	if r.Chunk != nil {
		return len(r.Chunk.Bytes())
	}
	return r.bytes
}

// samplesRead returns the number of samples in the chunks that r represents. A Run represents
// either one chunk or a group of overlapping chunks.
func (r *Run) samplesRead() int {
	if r.Chunk != nil {
		return r.Chunk.NumSamples()
	}
	return r.samples
}

// Iterator returns an iterator over the samples of r. If r consists of overlapping chunks, the
// iterator merges them.
func (r *Run) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	if r.Chunk != nil {
		return xorchunk.Iterator(r.Chunk, reuse)
	}
	return Series(r.sources...).Iterator(reuse)
}

// ChunkSeries merges several copies of one series, such as replicas, into one. It is a
// storage.VerticalChunkSeriesMergeFunc. If the copies have different values at a timestamp, the
// value held by the most copies wins. Each copy has a vote, even if its chunk is identical to that
// of another copy.
//
// Overlapping chunks that differ are decoded, merged and encoded again. Callers that need only
// samples can avoid the encoding by using [Samples] or a [Lister].
func ChunkSeries(sources ...storage.ChunkSeries) storage.ChunkSeries {
	switch len(sources) {
	case 0:
		return nil
	case 1:
		return sources[0]
	}
	return mergedChunkSeries(sources)
}

// mergedChunkSeries is one series with chunks from several sources.
type mergedChunkSeries []storage.ChunkSeries

func (c mergedChunkSeries) Labels() labels.Labels { return c[0].Labels() }
func (c mergedChunkSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	return encode(c, math.MinInt64, math.MaxInt64, reuse)
}

// Cost returns the number of sources, such as replicas, from which the series is merged. It also
// returns the bytes of chunk data that these sources hold in memory.
func (c mergedChunkSeries) Cost() (sources, held int) {
	for _, s := range c {
		n, bytes := Cost(s)
		sources, held = sources+n, held+bytes
	}
	return sources, held
}

// Cost returns the number of sources, such as replicas or blocks, from which s is merged, and the
// bytes of chunk data that s holds in memory. A series without a Cost method counts as one source
// with no chunk data.
func Cost(s storage.ChunkSeries) (sources, held int) {
	if s, ok := s.(interface{ Cost() (sources, held int) }); ok {
		return s.Cost()
	}
	return 1, 0
}

// List reads the chunks of s immediately and returns a series that holds them. It is meant for the
// result of ChunkSeries over replicas that are already in memory. The returned series keeps only one
// copy of identical chunks, so the duplicates can be garbage collected.
func (l *Lister) List(s storage.ChunkSeries) (_ storage.ChunkSeries, err error) {
	l.listed, err = l.Append(l.listed[:0], s)
	return &runSeries{s.Labels(), slices.Clone(l.listed)}, err
}

// runSeries is the result of merging several copies of one series. Its chunks have already been
// read. They are divided into groups (Runs) whose time ranges do not overlap.
type runSeries struct {
	labels labels.Labels
	runs   []Run
}

func (l *runSeries) Labels() labels.Labels { return l.labels }

func (l *runSeries) Iterator(reuse chunks.Iterator) chunks.Iterator {
	return encode(l, math.MinInt64, math.MaxInt64, reuse)
}

// Cost estimates how expensive the series is to read. It returns the number of input series that
// must be merged (always 1 for this type), and the number of bytes of chunk data held in memory.
func (l *runSeries) Cost() (sources, held int) {
	for i := range l.runs {
		held += l.runs[i].ChunkBytes()
	}
	return 1, held
}

// Lister groups the chunks of a series by time overlap. Each group, called a Run, is either a
// single chunk or several chunks that overlap.
//
// A Lister reuses its buffers between series and is not safe for concurrent use. The zero value is
// ready to use.
type Lister struct {
	Cost *readcost.Cost // Receives the number of samples read. May be nil.
	// RejectStartTimestamps makes Append return ErrStartTimestamps if a sample has a start timestamp.
	RejectStartTimestamps bool

	sources merger // Sources of the current series.
	runs    []Run  // Backing storage for the runs of all sources.
	listed  []Run  // Scratch space of List.
	its     []chunks.Iterator
}

// Append splits the series s into Runs (single chunks or groups of overlapping chunks) and appends
// them to dst in time order. The Runs stay valid as long as the chunks of s do.
func (l *Lister) Append(dst []Run, s storage.ChunkSeries) ([]Run, error) {
	from := len(dst)
	dst, err := l.append(dst, s)
	if l.Cost != nil {
		samples := 0
		for i := range dst[from:] {
			samples += dst[from+i].samplesRead()
		}
		l.Cost.Add(readcost.Samples, int64(samples))
	}
	if l.RejectStartTimestamps && err == nil {
		for i := from; i < len(dst); i++ {
			if dst[i].hasStartTimestamps() {
				return dst, ErrStartTimestamps
			}
		}
	}
	return dst, err
}

func (l *Lister) append(dst []Run, s storage.ChunkSeries) ([]Run, error) {
	l.sources, l.runs = l.sources[:0], l.runs[:0]
	if err := l.read(s, math.MinInt64, math.MaxInt64); err != nil {
		return dst, err
	}

	// Fast path: the sources are usually blocks that do not overlap, so their runs can be
	// concatenated.
	slices.SortFunc(l.sources, func(a, b chunkSource) int { return cmp.Compare(a.runs[0].MinTime, b.runs[0].MinTime) })
	from := len(dst)
	for _, source := range l.sources {
		for i := range source.runs {
			if n := len(dst); n > from && source.runs[i].MinTime <= dst[n-1].MaxTime {
				clear(dst[from:]) // The caller may recycle dst, which must then keep no chunk alive.
				return l.sources.append(dst[:from]), nil
			}
			dst = append(dst, source.runs[i])
		}
		if len(l.sources) > 1 {
			dst[len(dst)-len(source.runs)].follows = false
		}
	}
	return dst, nil
}

// read appends the chunks of the series s to l.sources, trimmed to [mint, maxt]. If s merges
// several sources, such as replicas, each source is appended separately.
func (l *Lister) read(s storage.ChunkSeries, mint, maxt int64) error {
	from := len(l.runs)
	add := func(r Run) {
		if mint <= r.MinTime && r.MaxTime <= maxt {
			l.runs = append(l.runs, r)
		} else if r.MaxTime >= mint && r.MinTime <= maxt {
			l.runs = append(l.runs, r.trim(mint, maxt))
		}
	}

	switch s := s.(type) {
	case mergedChunkSeries:
		for _, source := range s {
			if err := l.read(source, mint, maxt); err != nil {
				return err
			}
		}
		return nil
	case *trimmed:
		return l.read(s.ChunkSeries, max(mint, s.mint), min(maxt, s.maxt))
	case *relabeled:
		return l.read(s.ChunkSeries, mint, maxt)
	case *runSeries:
		for _, r := range s.runs {
			add(r)
		}
	default:
		n := len(l.sources)
		for n >= len(l.its) {
			l.its = append(l.its, nil)
		}
		it := s.Iterator(l.its[n])
		for l.its[n] = it; it.Next(); {
			add(Run{Meta: it.At(), follows: true})
		}
		if err := it.Err(); err != nil {
			return err
		}
	}

	if len(l.runs) > from {
		l.sources = append(l.sources, chunkSource{runs: l.runs[from:]})
	}
	return nil
}

// chunkSource is one input of a chunk merge, such as one replica of a series. It holds the input's
// chunks that have not been merged yet. Each chunk is wrapped in its own Run value.
type chunkSource struct {
	runs []Run
	// taken is the number of leading runs that are in the group of overlapping chunks being merged.
	taken        int
	providedLast bool // True if the previous output Run was a run of this source, or identical to one.
}

// merger merges the chunks that several sources, such as replicas, hold for one series. It
// processes them in time order, one group of overlapping chunks at a time.
type merger []chunkSource

// append merges the remaining chunks of all input series and appends the result to dst. Each group
// of overlapping chunks becomes one element of dst.
func (m merger) append(dst []Run) []Run {
	for m.next() {
		dst = append(dst, m.run())
	}
	return dst
}

// next selects the next group of chunks to merge: the earliest remaining chunk and all chunks that
// overlap it, directly or transitively. It returns false if no chunks remain.
func (m merger) next() bool {
	maxt, found := int64(math.MaxInt64), false
	for i := range m {
		s := &m[i]
		s.runs, s.taken = s.runs[s.taken:], 0
		if len(s.runs) > 0 {
			maxt, found = min(maxt, s.runs[0].MinTime), true
		}
	}

	for grown := found; grown; {
		grown = false
		for i := range m {
			for s := &m[i]; s.taken < len(s.runs) && s.runs[s.taken].MinTime <= maxt; s.taken++ {
				maxt, grown = max(maxt, s.runs[s.taken].MaxTime), true
			}
		}
	}
	return found
}

// run returns the current group of overlapping chunks as a single Run. The caller must first call
// merger.next to select the group.
func (m merger) run() Run {
	r, same := m.identicalRun()
	r.follows = false
	for i := range m {
		s := &m[i]
		r.follows = r.follows || same && s.providedLast && s.taken == 1 && s.runs[0].follows
		s.providedLast = same && s.taken == 1
	}
	if same {
		return r
	}

	r = Run{Meta: chunks.Meta{MinTime: math.MaxInt64, MaxTime: math.MinInt64}}
	for _, s := range m {
		taken := slices.Clone(s.runs[:s.taken])
		for _, t := range taken {
			r.MinTime, r.MaxTime, r.bytes = min(r.MinTime, t.MinTime), max(r.MaxTime, t.MaxTime), r.bytes+t.ChunkBytes()
			r.samples += t.samplesRead()
			r.startFields = r.startFields || t.mayHaveStartTimestamps()
		}
		r.sources = appendDecoders(r.sources, taken)
	}
	return r
}

// identicalRun checks whether the current group of overlapping chunks can be used without merging.
// That is the case if the group has only one member, or if its members are copies of one chunk from
// different sources. If so, identicalRun returns that member and true.
func (m merger) identicalRun() (r Run, same bool) {
	found := false
	for _, s := range m {
		switch taken := s.runs[:s.taken]; {
		case len(taken) == 0:
			continue
		case len(taken) > 1:
			return r, false
		case !found:
			r, found = taken[0], true
			continue
		}

		a, b := r.Meta, s.runs[0].Meta
		if a.Chunk == nil || b.Chunk == nil || a.MinTime != b.MinTime || a.MaxTime != b.MaxTime ||
			a.Chunk.Encoding() != b.Chunk.Encoding() || !bytes.Equal(a.Chunk.Bytes(), b.Chunk.Bytes()) {
			return r, false
		}
	}
	return r, true
}

// appendDecoders combines the chunks of one source, such as a replica, into one storage.Series and
// appends it to dst. The later merge resolves conflicting sample values by a majority vote among
// the series in dst, so combining the chunks gives each source one vote.
func appendDecoders(dst []storage.Series, taken []Run) []storage.Series {
	for start := 0; start < len(taken); {
		end := start + 1
		// Chunks that overlap each other go into separate series. Stored blocks never contain such
		// chunks.
		for end < len(taken) && taken[end].MinTime > taken[end-1].MaxTime {
			end++
		}
		runs := taken[start:end]
		samples := runs[0].Iterator
		if len(runs) > 1 {
			// Open one chunk at a time, because the iterator of a packed chunk holds all its samples.
			samples = func(reuse chunkenc.Iterator) chunkenc.Iterator {
				return SamplesOfRuns(runs, math.MinInt64, math.MaxInt64, reuse)
			}
		}
		dst = append(dst, &storage.SeriesEntry{Lset: labels.EmptyLabels(), SampleIteratorFn: samples})
		start = end
	}
	return dst
}

// Trim returns a view of s with only the samples in [mint, maxt]. The view's chunk iterator
// re-encodes chunks that cross mint or maxt. To avoid that cost, read the view with this package's
// Samples or Lister.
func Trim(s storage.ChunkSeries, mint, maxt int64) storage.ChunkSeries {
	return &trimmed{s, mint, maxt}
}

type trimmed struct {
	storage.ChunkSeries
	mint, maxt int64
}

func (t *trimmed) Iterator(reuse chunks.Iterator) chunks.Iterator {
	return encode(t.ChunkSeries, t.mint, t.maxt, reuse)
}

// Cost returns the number of sources (replicas or blocks) of the wrapped series, and the bytes of
// chunk data that it holds in memory.
func (t *trimmed) Cost() (sources, held int) { return Cost(t.ChunkSeries) }

// WithLabels returns a view of s with other labels. Unlike a wrapper in another package, the view
// lets a Lister read the sources of s without encoding their chunks again.
func WithLabels(s storage.ChunkSeries, lset labels.Labels) storage.ChunkSeries {
	return &relabeled{s, lset}
}

type relabeled struct {
	storage.ChunkSeries
	labels labels.Labels
}

func (r *relabeled) Labels() labels.Labels { return r.labels }

// Cost returns the cost of the wrapped series.
func (r *relabeled) Cost() (sources, held int) { return Cost(r.ChunkSeries) }

// trim returns the part of r that lies in [mint, maxt]. r must overlap that range. trim moves r to
// the heap, so callers skip it for a Run that lies within the range.
func (r Run) trim(mint, maxt int64) Run {
	return Run{
		Meta:    chunks.Meta{MinTime: max(mint, r.MinTime), MaxTime: min(maxt, r.MaxTime)},
		sources: []storage.Series{&trimmedRun{r, mint, maxt}},
		bytes:   r.ChunkBytes(),
		samples: r.samplesRead(),

		startFields: r.mayHaveStartTimestamps(),
	}
}

// trimmedRun is the series of the samples of a Run that lie in [mint, maxt].
type trimmedRun struct {
	run        Run
	mint, maxt int64
}

func (*trimmedRun) Labels() labels.Labels { return labels.EmptyLabels() }

func (t *trimmedRun) Iterator(chunkenc.Iterator) chunkenc.Iterator {
	return &runIterator{runs: []Run{t.run}, mint: t.mint, maxt: t.maxt}
}

// Single returns the chunk of a Run that needs no merging, and nil for any other Run. The Run consists of
// the chunk's samples in [mint, maxt]. Callers use it to decode a trimmed chunk without an iterator.
func (r *Run) Single() (c chunkenc.Chunk, mint, maxt int64) {
	if r.Chunk != nil {
		return r.Chunk, math.MinInt64, math.MaxInt64
	}
	if len(r.sources) == 1 {
		if t, ok := r.sources[0].(*trimmedRun); ok {
			c, mint, maxt = t.run.Single()
			return c, max(mint, t.mint), min(maxt, t.maxt)
		}
	}
	return nil, 0, 0
}
