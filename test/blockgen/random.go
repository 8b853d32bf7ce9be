package blockgen

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
)

// Random is a small set of randomly generated blocks of one tenant. The blocks vary as much as the
// format allows. They can contain:
//   - floats, all kinds of native histograms, and series that switch between these types
//   - stale markers and chunks with a single sample
//   - start timestamps on all samples of a series, or only on some
//   - counter resets, and changes of the schema with and without a reset
//   - series without a metric name, labels that sort before __name__, and rare labels
//   - overlaps like those of replicas and out-of-order blocks, with equal or conflicting samples.
type Random struct {
	Blocks []*Block
	// Series[i] holds the series of Blocks[i].
	Series [][]Series
	// Labels holds all label sets that can occur in the blocks, sorted.
	Labels []labels.Labels
	// MinTime and MaxTime are the range [MinTime, MaxTime) that contains all blocks.
	MinTime, MaxTime int64
}

// randomStep is the approximate time between two samples of a random series, in milliseconds.
const randomStep = 50

// NewRandom generates a random set of blocks, each with a series index. The result depends only on
// r.
func NewRandom(r *rand.Rand) (*Random, error) {
	s := &Random{}
	base := []int64{0, 1000, -3000, 1_700_000_000_000}[r.IntN(4)]
	many := r.IntN(25) == 0
	n := 1 + r.IntN(30)
	if many { // More series than fit in one page of the series index.
		n = 400 + r.IntN(900)
	}
	all := randomUniverse(r, n)
	for _, x := range all {
		s.Labels = append(s.Labels, x.lset)
	}

	s.MinTime, s.MaxTime = base, base
	var ranges [][2]int64
	for i := range 1 + r.IntN(5) {
		from, length := base+int64(r.IntN(8))*1000, int64(1+r.IntN(4))*1000
		if many {
			length = 2 * randomStep
		}
		o := Options{
			ULID: ULID(1000+r.Int64N(1e12), r.Uint64()), SeriesIndex: true, Level: 1 + r.IntN(3),
			SegmentBytes: []int64{0, 0, 3000, 9000}[r.IntN(4)],
		}
		step, late := int64(randomStep), int64(0)
		switch {
		case i > 0 && r.IntN(3) == 0: // Reuse the range of an earlier block, like a replica.
			other := ranges[r.IntN(len(ranges))]
			from, length = other[0], other[1]-other[0]
		case r.IntN(5) == 0:
			o.OutOfOrder, step, late = true, 3*randomStep, int64(r.IntN(2))
		}
		o.MinTime, o.MaxTime = from, from+length
		ranges = append(ranges, [2]int64{o.MinTime, o.MaxTime})
		series := randomBlock(r, all, o.MinTime, o.MaxTime, step, late)
		b, err := Build(o, series)
		if err != nil {
			return nil, err
		}
		s.Blocks, s.Series = append(s.Blocks, b), append(s.Series, series)
		s.MinTime, s.MaxTime = min(s.MinTime, o.MinTime), max(s.MaxTime, o.MaxTime)
	}
	return s, nil
}

// randomSeries identifies a series that can occur in any block of a random set, and sets its sample
// type.
type randomSeries struct {
	lset labels.Labels
	id   int64
	kind int
}

// The sample types of a random series. A series of kindMixed changes its type over time.
const (
	kindFloat = iota
	kindHistogram
	kindFloatHistogram
	kindGaugeHistogram
	kindCustomBuckets
	kindMixed
	numKinds
)

// randomUniverse returns at most n distinct random series, sorted by labels.
func randomUniverse(r *rand.Rand, n int) []randomSeries {
	metrics := 1 + r.IntN(8)
	if r.IntN(8) == 0 {
		metrics = n // Few metrics have more than one series.
	}
	style := r.IntN(5)
	out := make([]randomSeries, 0, n)
	for i := range n {
		out = append(out,
			randomSeries{randomLabels(r, i, metrics, style), int64(i), min(r.IntN(numKinds+3), numKinds+2) % numKinds})
	}
	slices.SortFunc(out, func(a, b randomSeries) int { return labels.Compare(a.lset, b.lset) })
	return slices.CompactFunc(out, func(a, b randomSeries) bool { return labels.Equal(a.lset, b.lset) })
}

func randomLabels(r *rand.Rand, i, metrics, style int) labels.Labels {
	b := labels.NewScratchBuilder(8)
	if style != 1 || r.IntN(3) > 0 {
		name := fmt.Sprintf("m%d", r.IntN(metrics))
		if r.IntN(2) == 0 {
			name = fmt.Sprintf("m%d_total", r.IntN(metrics))
		}
		b.Add(labels.MetricName, name)
	}
	if style == 2 { // "Zone" sorts before __name__, so the series of different metrics interleave.
		b.Add("Zone", string(rune('A'+r.IntN(3))))
	}
	if style == 3 && r.IntN(2) == 0 {
		b.Add("größe", []string{"klein", "groß", "日本", "a\nb", `"`}[r.IntN(5)])
	}
	b.Add("i", fmt.Sprint(i))
	if r.IntN(3) > 0 {
		b.Add("mod", fmt.Sprint(i%3))
	}
	if r.IntN(2) == 0 {
		b.Add("pod", fmt.Sprintf("pod-%d", r.IntN(30)))
	}
	if r.IntN(40) == 0 {
		b.Add(fmt.Sprintf("rare%d", r.IntN(3)), "x")
	}
	if style == 4 && r.IntN(4) == 0 {
		b.Add("url", "/"+strings.Repeat("long/", r.IntN(80)))
	}
	b.Add("z", "1")
	b.Sort()
	return b.Labels()
}

// randomBlock calls sampleSeries with random rates of absent series, missing samples and
// conflicting values.
func randomBlock(r *rand.Rand, all []randomSeries, mint, maxt, step, late int64) []Series {
	absent, gap, conflict := r.IntN(3), 2+r.IntN(20), 5+r.IntN(40)
	return sampleSeries(r, all, mint, maxt, step, late, absent, gap, conflict)
}

// sampleSeries returns the series of one block, with samples in [mint, maxt). It omits each series
// with probability absent/4. See randomSeries.samples for the other arguments.
func sampleSeries(r *rand.Rand, all []randomSeries, mint, maxt, step, late int64, absent, gap, conflict int) []Series {
	var out []Series
	for _, x := range all {
		if absent > 0 && r.IntN(4) < absent {
			continue
		}
		if cs := x.chunks(r, x.samples(r, mint, maxt, step, late, gap, conflict)); len(cs) > 0 {
			out = append(out, Series{x.lset, cs})
		}
	}
	return out
}

// samples returns samples in [mint, maxt) that are step milliseconds apart and shifted by late. On
// average, one in gap samples is omitted, and one in conflict samples gets a random value that may
// differ between blocks.
func (x randomSeries) samples(r *rand.Rand, mint, maxt, step, late int64, gap, conflict int) []chunks.Sample {
	var out []chunks.Sample
	from, to := mint, maxt
	if r.IntN(6) == 0 {
		from += r.Int64N(maxt - mint)
	}
	for t := from - mod(from, step) + x.id%step + late; t < to; t += step {
		if t < from || r.IntN(gap) == 0 {
			continue
		}
		n := mod(t/step+x.id, 1000)
		if r.IntN(conflict) == 0 {
			n += r.Int64N(3)
		}
		out = append(out, x.sample(t, n, mix(uint64(t), uint64(x.id), 7)))
	}
	return out
}

// mod returns the non-negative remainder of a divided by b.
func mod(a, b int64) int64 { return (a%b + b) % b }

// sample returns the sample at timestamp t, with a value derived from n. The seed selects stale
// markers and special float values. It depends only on the series and t, so all blocks make the
// same choice.
func (x randomSeries) sample(t, n int64, seed uint64) sample {
	kind, stale := x.kind, seed%23 == 0
	if kind == kindMixed {
		kind = int(mix(uint64(t/1000), uint64(x.id), 1) % (kindCustomBuckets + 1))
	}
	s := sample{t: t, st: x.startTimestamp(t)}
	if x.occurs(2, t) {
		n %= 5 // The counter is reset.
	}
	switch kind {
	case kindHistogram:
		s.h = tsdbutil.GenerateTestHistogram(n)
	case kindFloatHistogram:
		s.fh = tsdbutil.GenerateTestFloatHistogram(n)
	case kindGaugeHistogram:
		s.h = tsdbutil.GenerateTestGaugeHistogram(n % 40)
	case kindCustomBuckets:
		s.h = tsdbutil.GenerateTestCustomBucketsHistogram(n)
	default:
		s.f = float64(n) / 4
		switch seed % 31 {
		case 1:
			s.f = math.NaN()
		case 2:
			s.f = math.Inf(-1)
		case 3:
			s.f = math.Copysign(0, -1)
		case 4:
			s.f = math.Inf(1)
		}
	}
	if x.occurs(3, t) && kind != kindCustomBuckets {
		s.reduceResolution()
	}
	switch {
	case !stale:
	case s.h != nil:
		s.h = &histogram.Histogram{Sum: math.Float64frombits(value.StaleNaN)}
	case s.fh != nil:
		s.fh = &histogram.FloatHistogram{Sum: math.Float64frombits(value.StaleNaN)}
	default:
		s.f = math.Float64frombits(value.StaleNaN)
	}
	return s
}

// occurs reports whether the series has the irregularity with the given number at t. Each irregularity affects a
// different third of the series, so it occurs both alone and together with the others. All blocks make the same choice.
func (x randomSeries) occurs(irregularity uint64, t int64) bool {
	series := mix(uint64(x.id), irregularity, 11)
	return series%3 == 0 && mix(uint64(t/(4*randomStep)), series, 13)%3 == 0
}

// startTimestamp returns the start timestamp of the sample at t, or 0 if it has none.
func (x randomSeries) startTimestamp(t int64) int64 {
	switch kind := mix(uint64(x.id), 0, 11) % 8; {
	case kind > 1 || x.occurs(1, t):
		return 0
	case kind == 0:
		return t - randomStep // a delta
	}
	return t - mod(t, 1000) - 1
}

// chunks encodes samples as chunks of random sizes.
func (x randomSeries) chunks(r *rand.Rand, samples []chunks.Sample) (out []Chunk) {
	maxSamples := []int{1, 5, 30, 120}[r.IntN(4)]
	for len(samples) > 0 {
		n := min(1+r.IntN(maxSamples), len(samples))
		it := storage.NewSeriesToChunkEncoder(storage.NewListSeries(x.lset, samples[:n])).Iterator(nil)
		for it.Next() {
			m := it.At()
			out = append(out, Chunk{
				m.MinTime, m.MaxTime, m.Chunk.Encoding(), slices.Clone(m.Chunk.Bytes()), m.Chunk.NumSamples(),
			})
		}
		samples = samples[n:]
	}
	return out
}

// sample implements chunks.Sample.
type sample struct {
	t, st int64
	f     float64
	h     *histogram.Histogram
	fh    *histogram.FloatHistogram
}

// reduceResolution lowers the schema of an exponential histogram by one. It does not change a float.
func (s sample) reduceResolution() {
	// The methods fail only for custom buckets and invalid schemas.
	if s.h != nil {
		_ = s.h.ReduceResolution(s.h.Schema - 1)
	} else if s.fh != nil {
		_ = s.fh.ReduceResolution(s.fh.Schema - 1)
	}
}

func (s sample) T() int64                      { return s.t }
func (s sample) ST() int64                     { return s.st }
func (s sample) F() float64                    { return s.f }
func (s sample) H() *histogram.Histogram       { return s.h }
func (s sample) FH() *histogram.FloatHistogram { return s.fh }
func (s sample) Copy() chunks.Sample           { return s }

func (s sample) Type() chunkenc.ValueType {
	switch {
	case s.h != nil:
		return chunkenc.ValHistogram
	case s.fh != nil:
		return chunkenc.ValFloatHistogram
	default:
		return chunkenc.ValFloat
	}
}

// BlockRange is the maximum length of a block that an ingester uploads, in milliseconds. Block
// ranges are aligned to multiples of BlockRange.
const BlockRange = int64(2 * time.Hour / time.Millisecond)

// replicatedStep is the approximate time between two samples of a series generated by
// NewReplicated, in milliseconds.
const replicatedStep = int64(10 * time.Minute / time.Millisecond)

// ReplicatedOptions configures the blocks that NewReplicated generates.
type ReplicatedOptions struct {
	// Start is the start of the first block range in milliseconds, and must be a multiple of
	// BlockRange. Count is the number of consecutive ranges.
	Start int64
	Count int
	// Replicas is the maximum number of blocks per range, not counting the out-of-order block. It
	// must be at least 1.
	Replicas int
	// Series is the number of distinct series. A block may lack some of the series. Universe is the
	// seed for their labels, so two sets with the same Series and Universe have the same series.
	Series   int
	Universe uint64
	// Conflicts allows blocks to have different values for the same series and timestamp.
	Conflicts bool
}

// NewReplicated generates a set of blocks like the ones that several ingesters upload. Each block
// covers one block range. The replicas of a range share most samples and many chunks, and some
// ranges also have an out-of-order block. The ULID timestamps lie in the hour after the range. The
// result depends only on r and o.
func NewReplicated(r *rand.Rand, o ReplicatedOptions) (*Random, error) {
	s := &Random{MinTime: o.Start, MaxTime: o.Start + int64(o.Count)*BlockRange}
	all := randomUniverse(rand.New(rand.NewPCG(o.Universe, 1)), o.Series)
	for _, x := range all {
		s.Labels = append(s.Labels, x.lset)
	}

	conflict := math.MaxInt
	if o.Conflicts {
		conflict = 5 + r.IntN(40)
	}

	for number := range int64(o.Count) {
		mint := o.Start + number*BlockRange
		first, replicas := len(s.Blocks), 1+r.IntN(o.Replicas)
		for i := range replicas + r.IntN(2) {
			opt := Options{
				ULID:    ULID(mint+BlockRange+r.Int64N(BlockRange/2), r.Uint64()),
				MinTime: mint, MaxTime: mint + BlockRange, SeriesIndex: r.IntN(4) > 0,
				SegmentBytes: []int64{0, 0, 3000}[r.IntN(3)],
			}
			var series []Series
			switch {
			case i == replicas:
				opt.OutOfOrder = true
				series = sampleSeries(r, all, mint, opt.MaxTime, replicatedStep,
					1+r.Int64N(replicatedStep), 1, 3, conflict)
			case len(s.Series) > first && r.IntN(2) == 0: // An identical replica.
				series = s.Series[first+r.IntN(len(s.Series)-first)]
			default:
				series = sampleSeries(r, all, mint, opt.MaxTime, replicatedStep, 0, r.IntN(2), 2+r.IntN(20), conflict)
			}
			if len(series) == 0 {
				continue
			}
			b, err := Build(opt, series)
			if err != nil {
				return nil, err
			}
			s.Blocks, s.Series = append(s.Blocks, b), append(s.Series, series)
		}
	}
	return s, nil
}
