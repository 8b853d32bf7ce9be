package query

import (
	"encoding/csv"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// stamp writes a time in UTC, with milliseconds only when there are any.
func stamp(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.999Z07:00") }

// number writes a value as Prometheus does: digits where they are readable, an exponent for the very large and small.
func number(v float64) string {
	if a := math.Abs(v); a != 0 && !math.IsInf(v, 0) && (a < 1e-6 || a >= 1e21) {
		return strconv.FormatFloat(v, 'e', -1, 64)
	}
	return strconv.FormatFloat(v, 'f', -1, 64)
}

// writeTable writes an answer for people. The order of series is the server's.
func writeTable(w io.Writer, value model.Value) error {
	var b strings.Builder
	switch v := value.(type) {
	case model.Vector:
		tableOfVector(&b, v)
	case model.Matrix:
		for _, s := range v {
			fmt.Fprintln(&b, s.Metric)
			eachPoint(s, func(t model.Time, text string) { fmt.Fprintf(&b, "  %-24s  %s\n", stamp(t.Time()), text) })
		}
	case *model.Scalar:
		fmt.Fprintf(&b, "at %s\n%s\n", stamp(v.Timestamp.Time()), number(float64(v.Value)))
	case *model.String:
		fmt.Fprintf(&b, "at %s\n%s\n", stamp(v.Timestamp.Time()), v.Value)
	}
	if b.Len() == 0 {
		b.WriteString(nothing)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// nothing is what a table says when there is no series.
const nothing = "no series\n"

func tableOfVector(b *strings.Builder, v model.Vector) {
	w := cli.NewText(b)
	for i, s := range v {
		if i == 0 {
			w.Linef("at %s", stamp(s.Timestamp.Time()))
		}
		if s.Histogram == nil {
			w.Row(s.Metric, number(float64(s.Value)))
			continue
		}
		_ = w.Flush() // into memory
		fmt.Fprintf(b, "%s  %s\n", s.Metric, summary(s.Histogram))
		bars(b, s.Histogram)
	}
	_ = w.Flush()
}

// eachPoint calls f with the samples of a series by time, floats and histograms together.
func eachPoint(s *model.SampleStream, f func(t model.Time, text string)) {
	floats, histograms := s.Values, s.Histograms
	for len(floats) > 0 || len(histograms) > 0 {
		if len(histograms) == 0 || len(floats) > 0 && floats[0].Timestamp <= histograms[0].Timestamp {
			f(floats[0].Timestamp, number(float64(floats[0].Value)))
			floats = floats[1:]
			continue
		}
		f(histograms[0].Timestamp, compact(histograms[0].Histogram))
		histograms = histograms[1:]
	}
}

// summary is the first line of a histogram.
func summary(h *model.SampleHistogram) string {
	text := fmt.Sprintf("histogram: count %s, sum %s", number(float64(h.Count)), number(float64(h.Sum)))
	if h.Count > 0 {
		text += ", mean " + strconv.FormatFloat(float64(h.Sum)/float64(h.Count), 'g', 6, 64)
	}
	return text
}

// compact is a histogram in one line, with its buckets as ranges: ( and ) leave the border out, [ and ] take it in.
func compact(h *model.SampleHistogram) string {
	var b strings.Builder
	fmt.Fprintf(&b, "{count:%s, sum:%s", number(float64(h.Count)), number(float64(h.Sum)))
	for _, bucket := range h.Buckets {
		fmt.Fprintf(&b, ", %s:%s", borders(bucket), number(float64(bucket.Count)))
	}
	return b.String() + "}"
}

func borders(b *model.HistogramBucket) string {
	left, right := "(", ")"
	if b.Boundaries == 1 || b.Boundaries == 3 {
		left = "["
	}
	if b.Boundaries == 0 || b.Boundaries == 3 {
		right = "]"
	}
	short := func(v model.FloatString) string { return strconv.FormatFloat(float64(v), 'g', 6, 64) }
	return left + short(b.Lower) + "," + short(b.Upper) + right
}

// barWidth is the length of the bar of the fullest bucket.
const barWidth = 40

// bars draws the buckets of a histogram, one a line.
func bars(b *strings.Builder, h *model.SampleHistogram) {
	most := 0.0
	for _, bucket := range h.Buckets {
		most = max(most, float64(bucket.Count))
	}
	w := cli.NewText(b)
	for _, bucket := range h.Buckets {
		length := 0
		if bucket.Count > 0 {
			length = min(max(1, int(math.Round(barWidth*float64(bucket.Count)/most))), barWidth)
		}
		w.Row("  "+borders(bucket), strings.Repeat("█", length)+" "+number(float64(bucket.Count)))
	}
	_ = w.Flush() // into memory
}

// writeCSV writes one line for each sample: a column for each label name of the answer, sorted, then time (UTC) and
// value. A histogram's value is its one-line form. A label that a series lacks is empty, as it is to PromQL.
func writeCSV(w io.Writer, value model.Value) error {
	seen := map[string]struct{}{}
	eachSample(value, func(m model.Metric, _ model.Time, _ string) {
		for name := range m {
			seen[string(name)] = struct{}{}
		}
	})
	names := slices.Sorted(maps.Keys(seen))
	out := csv.NewWriter(w)
	_ = out.Write(append(slices.Clone(names), "time", "value")) // errors are kept for the end
	eachSample(value, func(m model.Metric, t model.Time, text string) {
		line := make([]string, 0, len(names)+2)
		for _, name := range names {
			line = append(line, string(m[model.LabelName(name)]))
		}
		_ = out.Write(append(line, stamp(t.Time()), text))
	})
	out.Flush()
	return out.Error()
}

// eachSample calls f with all samples, those of a series by time.
func eachSample(value model.Value, f func(m model.Metric, t model.Time, text string)) {
	switch v := value.(type) {
	case model.Vector:
		for _, s := range v {
			text := number(float64(s.Value))
			if s.Histogram != nil {
				text = compact(s.Histogram)
			}
			f(s.Metric, s.Timestamp, text)
		}
	case model.Matrix:
		for _, s := range v {
			eachPoint(s, func(t model.Time, text string) { f(s.Metric, t, text) })
		}
	case *model.Scalar:
		f(nil, v.Timestamp, number(float64(v.Value)))
	case *model.String:
		f(nil, v.Timestamp, v.Value)
	}
}
