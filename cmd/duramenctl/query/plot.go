package query

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/guptarohit/asciigraph"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// Plot dimensions, in characters. The minimums leave room for the axes, and the maximum bounds
// memory use.
const (
	defaultHeight = 15
	defaultWidth  = 80 // used if the terminal width is unknown
	minHeight     = 2
	minWidth      = 30
	maxSide       = 10_000
)

// maxLines is the maximum number of series in a plot. Each series is drawn with its own letter,
// from a to z.
const maxLines = 26

// maxMagnitude is the limit to which plotted values are clamped, so that the difference of two
// values cannot overflow.
const maxMagnitude = 1e300

// writePlot draws the float samples of a matrix as a text plot. Each column shows the mean of its
// samples. Consecutive samples are joined by a line, and missing samples leave a gap.
func writePlot(env cli.Env, value model.Value, rng queryRange, width, height int) error {
	m, ok := value.(model.Matrix)
	if !ok {
		return cli.Usagef("-format=plot requires a range: set -start=-1h, or query a range selector such as up[1h]")
	}

	lines, notes := plottable(m)
	fmt.Fprint(env.Stderr, notes)
	if len(lines) == 0 {
		_, err := fmt.Fprint(env.Stdout, emptyResult)
		return err
	}

	rng = axisRange(lines, rng)
	low, high := bounds(lines)
	label := axisFormat(low, high)
	columns := max(10, width-max(utf8.RuneCountInString(label(low)), utf8.RuneCountInString(label(high)))-6)
	data := make([][]float64, len(lines))
	for i, s := range lines {
		data[i] = raster(s.Values, rng, columns)
	}

	var letters []asciigraph.CharSet // Letters distinguish the series if there is more than one.
	for i := range lines {
		if len(lines) > 1 {
			letters = append(letters, asciigraph.CreateCharSet(string(rune('a'+i))))
		}
	}

	layout := timeLayout(rng)
	drawn := asciigraph.PlotMany(data, asciigraph.Height(height), asciigraph.LowerBound(low),
		asciigraph.UpperBound(high), asciigraph.YAxisValueFormatter(label), asciigraph.SeriesChars(letters...),
		asciigraph.XAxisRange(float64(rng.start.UnixMilli()), float64(rng.end.UnixMilli())),
		asciigraph.XAxisValueFormatter(func(ms float64) string {
			return time.UnixMilli(int64(ms)).UTC().Format(layout)
		}))

	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n%s to %s, %s/column\n", drawn, formatTime(rng.start), formatTime(rng.end),
		(rng.end.Sub(rng.start) / time.Duration(columns)).Round(time.Millisecond))
	for i, s := range lines {
		mark := "─"
		if letters != nil {
			mark = letters[i].Horizontal
		}
		fmt.Fprintf(&b, "%s %s\n", mark, s.Metric)
	}
	_, err := fmt.Fprint(env.Stdout, b.String())
	return err
}

// plottable returns up to maxLines series of m that have at least one finite float sample. The
// returned series contain only the finite samples. notes describes the omitted data for the user.
func plottable(m model.Matrix) (lines []*model.SampleStream, notes string) {
	histograms, infinite, more := 0, 0, 0
	for _, s := range m {
		histograms += len(s.Histograms)
		var values []model.SamplePair
		for _, p := range s.Values {
			v := float64(p.Value)
			switch {
			case math.IsNaN(v):
				continue // a gap
			case math.IsInf(v, 0):
				infinite++
				continue
			case math.Abs(v) < 1/maxMagnitude:
				v = 0
			}
			values = append(values, model.SamplePair{
				Timestamp: p.Timestamp, Value: model.SampleValue(min(max(v, -maxMagnitude), maxMagnitude)),
			})
		}
		switch {
		case len(values) == 0:
		case len(lines) == maxLines:
			more++
		default:
			lines = append(lines, &model.SampleStream{Metric: s.Metric, Values: values})
		}
	}

	for _, n := range []struct {
		count   int
		message string
	}{
		{histograms, "native histograms are not plotted: use histogram_quantile or histogram_avg"},
		{infinite, "infinite values are not plotted"},
		{more, "more series are not plotted: use an aggregation or topk"},
	} {
		if n.count > 0 {
			notes += fmt.Sprintf("note: %d %s\n", n.count, n.message)
		}
	}
	return lines, notes
}

// axisRange returns the range of the time axis. For a range query, this is the query range. For an
// instant query, it is the range that the samples cover.
func axisRange(lines []*model.SampleStream, rng queryRange) queryRange {
	if rng.step > 0 {
		return rng
	}

	first, last := lines[0].Values[0].Timestamp, lines[0].Values[0].Timestamp
	gap := time.Duration(0)
	for _, s := range lines {
		for i, p := range s.Values {
			first, last = min(first, p.Timestamp), max(last, p.Timestamp)
			if i > 0 {
				gap = max(gap, p.Timestamp.Sub(s.Values[i-1].Timestamp))
			}
		}
	}
	// The scrape interval of raw samples is unknown. Use the largest gap as the step, so that no
	// sample appears to be missing.
	return queryRange{start: first.Time(), end: last.Time(), step: max(gap, time.Millisecond)}
}

// bounds returns the range of the value axis. The range is never empty.
func bounds(lines []*model.SampleStream) (low, high float64) {
	low, high = math.Inf(1), math.Inf(-1)
	for _, s := range lines {
		for _, p := range s.Values {
			low, high = min(low, float64(p.Value)), max(high, float64(p.Value))
		}
	}
	// Center a flat line. A line also counts as flat if its values differ by less than the axis can
	// show.
	if margin := max(math.Abs(low), math.Abs(high)) * 1e-9; high-low <= margin {
		margin = max(math.Abs(high)/10, 1)
		low, high = low-margin, high+margin
	}
	return low, high
}

// axisFormat returns a formatter for the labels of the value axis. It uses enough digits to
// distinguish the rows.
func axisFormat(low, high float64) func(float64) string {
	decimals := 2 - int(math.Floor(math.Log10(high-low)))
	if magnitude := max(math.Abs(low), math.Abs(high)); decimals > 9 || magnitude >= 1e12 {
		return func(v float64) string { return strconv.FormatFloat(v, 'g', 10, 64) }
	}
	return func(v float64) string { return strconv.FormatFloat(v, 'f', max(decimals, 0), 64) }
}

// raster returns one value per plot column: the mean of the samples that fall into the column. An
// empty column is interpolated if it lies between the samples of two consecutive query steps, and
// is NaN otherwise. The samples must be sorted by time.
func raster(samples []model.SamplePair, rng queryRange, columns int) []float64 {
	start, total := rng.start.UnixMilli(), max(rng.end.Sub(rng.start).Milliseconds(), 1)
	sums, counts := make([]float64, columns), make([]float64, columns)
	column := func(t model.Time) int {
		return min(max(int(math.Round(float64(int64(t)-start)/float64(total)*float64(columns-1))), 0), columns-1)
	}

	for _, p := range samples {
		c := column(p.Timestamp)
		counts[c]++
		sums[c] += (float64(p.Value) - sums[c]) / counts[c] // A running mean avoids the overflow of a sum.
	}
	for c := range sums {
		if counts[c] == 0 {
			sums[c] = math.NaN()
		}
	}

	for i := 1; i < len(samples); i++ {
		if samples[i].Timestamp.Sub(samples[i-1].Timestamp) > rng.step+rng.step/2 {
			continue
		}
		from, to := column(samples[i-1].Timestamp), column(samples[i].Timestamp)
		for c := from + 1; c < to; c++ {
			fraction := float64(c-from) / float64(to-from)
			sums[c] = sums[from]*(1-fraction) + sums[to]*fraction
		}
	}
	return sums
}

// timeLayout returns the time format for the axis labels. Longer ranges get a coarser format.
func timeLayout(s queryRange) string {
	switch d := s.end.Sub(s.start); {
	case d <= 10*time.Minute:
		return "15:04:05"
	case d <= 24*time.Hour:
		return "15:04"
	case d <= 10*24*time.Hour:
		return "01-02 15:04"
	default:
		return "2006-01-02"
	}
}
