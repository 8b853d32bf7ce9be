package blockgen

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"runtime"
	"slices"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"golang.org/x/sync/errgroup"
)

// dayMillis is the length of a day in milliseconds. Each block of a Grid covers one day.
const dayMillis = 24 * 3600 * 1000

// Grid describes a set of series with regularly spaced samples, stored in one block per day. Each
// value is a function of the seed, the metric, the series and the sample's position within its day.
// A test can therefore check any query result without a reference store.
type Grid struct {
	// Seed determines the sample values and the time offset of each series.
	Seed uint64
	// Metrics is the number of metrics. Series is the number of series per metric.
	Metrics, Series int
	// Interval is the time between two samples in milliseconds. It must divide a day evenly.
	Interval int64
	// Start is the start of the first day in milliseconds since the Unix epoch. It must be a
	// positive multiple of a day.
	Start int64
	// SamplesPerChunk is the maximum number of samples in a chunk. Zero means 120, as in
	// Prometheus.
	SamplesPerChunk int
	// SegmentBytes is the maximum size of a chunk segment file. See Options.SegmentBytes.
	SegmentBytes int64
}

// Metric returns the name of the metric with the given number.
func (g Grid) Metric(metric int) string { return fmt.Sprintf("grid_metric_%03d", metric) }

// Labels returns the labels of the series with the given metric number and series number.
func (g Grid) Labels(metric, series int) labels.Labels {
	number := fmt.Sprintf("%05d", series)
	return labels.FromStrings(
		labels.MetricName, g.Metric(metric),
		"cluster", "eu-1",
		"container", "app-"+strconv.Itoa(series%9),
		"instance", "10.0."+strconv.Itoa(series/250)+"."+strconv.Itoa(series%250)+":9100",
		"job", "job-"+strconv.Itoa(series%13),
		"namespace", "team-"+strconv.Itoa(series%5),
		"pod", "pod-"+number,
		"zone", string(rune('a'+series%3)),
	)
}

// PerDay returns the number of samples per series and day.
func (g Grid) PerDay() int { return int(dayMillis / g.Interval) }

// Range returns the time range [mint, maxt) of the block for the given day, in milliseconds.
func (g Grid) Range(day int) (mint, maxt int64) {
	mint = g.Start + int64(day)*dayMillis
	return mint, mint + dayMillis
}

// Time returns the timestamp of a series' k-th sample on the given day. Each series has its own
// offset within the interval.
func (g Grid) Time(metric, series, day, k int) int64 {
	mint, _ := g.Range(day)
	offset := int64(mix(g.Seed, uint64(metric), uint64(series)) % uint64(g.Interval))
	return mint + offset + int64(k)*g.Interval
}

// Value returns the value of a series' k-th sample, which is the same on every day. One third of
// the metrics are counters that reset each day, one third are gauges, and one third are nearly
// constant.
func (g Grid) Value(metric, series, k int) float64 {
	seriesHash := mix(g.Seed, uint64(metric), uint64(series))
	switch metric % 3 {
	case 0:
		rate := seriesHash%97 + 3
		return float64(uint64(k)*rate + mix(seriesHash, uint64(k), 0)%rate)
	case 1:
		return float64(mix(seriesHash, uint64(k), 1)%1000) / 8
	default:
		return float64(seriesHash%100 + uint64(k)/60)
	}
}

// mix hashes three numbers by folding the results of two 128-bit multiplications.
func mix(a, b, c uint64) uint64 {
	hi, lo := bits.Mul64(a^0x9e3779b97f4a7c15, b^0xd1b54a32d192ed03)
	hi, lo = bits.Mul64(hi^lo^0x8bb84b93962eacc9, c^0x2d358dccaa6c78a5)
	return hi ^ lo
}

// Samples returns the total number of samples in the block of one day.
func (g Grid) Samples() int { return g.Metrics * g.Series * g.PerDay() }

// Days generates one block per day and calls fn with each block in time order. The callback may
// keep the block's bytes.
//
// The samples are encoded only once, because the chunks of later days differ only in their first
// timestamp.
func (g Grid) Days(days int, fn func(day int, b *Block) error) error {
	if g.Interval <= 0 || dayMillis%g.Interval != 0 || g.Start <= 0 || g.Start%dayMillis != 0 {
		return fmt.Errorf("invalid grid with interval %d ms and start %d: interval must divide a day, and start must "+
			"be a positive multiple of a day", g.Interval, g.Start)
	}

	series, err := g.encode()
	if err != nil {
		return err
	}

	for day := range days {
		mint, maxt := g.Range(day)
		b, err := Build(Options{
			ULID:         ULID(maxt, g.Seed),
			MinTime:      mint,
			MaxTime:      maxt,
			Level:        3,
			SeriesIndex:  true,
			SegmentBytes: g.SegmentBytes,
		}, series)
		if err != nil {
			return err
		}
		if err := fn(day, b); err != nil {
			return err
		}
		if day+1 == days {
			return nil
		}
		if err := shift(series, dayMillis); err != nil {
			return err
		}
	}
	return nil
}

// Write writes one block per day to subdirectories of dir. The returned blocks contain only their
// manifest entries, not their files.
func (g Grid) Write(dir string, days int) (blocks []*Block, err error) {
	err = g.Days(days, func(_ int, b *Block) error {
		_, err := b.WriteDir(dir)
		blocks = append(blocks, &Block{Entry: b.Entry})
		return err
	})
	return blocks, err
}

// encode encodes the series of the first day in parallel and returns them sorted by labels.
func (g Grid) encode() ([]Series, error) {
	out := make([]Series, g.Metrics*g.Series)
	var group errgroup.Group
	group.SetLimit(runtime.GOMAXPROCS(0))
	for metric := range g.Metrics {
		group.Go(func() error {
			for series := range g.Series {
				cs, err := g.encodeSeries(metric, series)
				if err != nil {
					return err
				}
				out[metric*g.Series+series] = Series{g.Labels(metric, series), cs}
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(out, func(a, b Series) int { return labels.Compare(a.Labels, b.Labels) })
	return out, nil
}

func (g Grid) encodeSeries(metric, series int) ([]Chunk, error) {
	perChunk := g.SamplesPerChunk
	if perChunk <= 0 {
		perChunk = 120
	}
	out := make([]Chunk, 0, g.PerDay()/perChunk+1)
	for from := 0; from < g.PerDay(); from += perChunk {
		to := min(from+perChunk, g.PerDay())
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		if err != nil {
			return nil, err
		}
		begin, end := g.Time(metric, series, 0, from), g.Time(metric, series, 0, to-1)
		for k, t := from, begin; k < to; k, t = k+1, t+g.Interval {
			app.Append(0, t, g.Value(metric, series, k))
		}
		out = append(out, Chunk{begin, end, chunkenc.EncXOR, slices.Clone(c.Bytes()), to - from})
	}
	return out, nil
}

// shift adds by milliseconds to the timestamps of all chunks, in place. An XOR chunk starts with a
// two-byte sample count and the first timestamp. All later timestamps are deltas, so only the first
// timestamp is rewritten. shift fails if the encoded length of that timestamp would change.
func shift(series []Series, by int64) error {
	var buf [binary.MaxVarintLen64]byte
	for _, s := range series {
		for i := range s.Chunks {
			c := &s.Chunks[i]
			_, oldLen := binary.Varint(c.Data[2:])
			c.MinTime, c.MaxTime = c.MinTime+by, c.MaxTime+by
			if n := binary.PutVarint(buf[:], c.MinTime); n != oldLen {
				return fmt.Errorf("shift chunk: timestamp length would change from %d to %d bytes; choose a "+
					"different start time", oldLen, n)
			}
			copy(c.Data[2:], buf[:oldLen])
		}
	}
	return nil
}

// ChunkBytes returns the number of bytes that the chunks of one series occupy in the segment files
// of one day. If series is negative, it returns the total for all series of the metric.
func (g Grid) ChunkBytes(metric, series int) (n int64, err error) {
	from, to := series, series+1
	if series < 0 {
		from, to = 0, g.Series
	}
	for s := from; s < to; s++ {
		cs, err := g.encodeSeries(metric, s)
		if err != nil {
			return 0, err
		}
		for _, c := range cs {
			n += int64(len(binary.AppendUvarint(nil, uint64(len(c.Data)))) + 1 + len(c.Data) + 4)
		}
	}
	return n, nil
}
