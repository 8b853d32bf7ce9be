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
	"unicode"
	"unicode/utf8"

	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// formatTime formats t as RFC 3339 in UTC. It omits the milliseconds if they are zero.
func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.999Z07:00") }

// formatFloat formats a sample value like Prometheus. It uses an exponent only for very large and
// very small values.
func formatFloat(v float64) string {
	if a := math.Abs(v); a != 0 && !math.IsInf(v, 0) && (a < 1e-6 || a >= 1e21) {
		return strconv.FormatFloat(v, 'e', -1, 64)
	}
	return strconv.FormatFloat(v, 'f', -1, 64)
}

// writeTable prints a query result in human-readable form. The series keep the order of the
// response.
func writeTable(w io.Writer, value model.Value) error {
	var b strings.Builder
	switch v := value.(type) {
	case model.Vector:
		writeVector(&b, v)
	case model.Matrix:
		for _, s := range v {
			fmt.Fprintln(&b, s.Metric)
			eachPoint(s, func(t model.Time, text string) {
				fmt.Fprintf(&b, "  %-24s  %s\n", formatTime(t.Time()), text)
			})
		}
	case *model.Scalar:
		fmt.Fprintf(&b, "at %s\n%s\n", formatTime(v.Timestamp.Time()), formatFloat(float64(v.Value)))
	case *model.String:
		fmt.Fprintf(&b, "at %s\n%s\n", formatTime(v.Timestamp.Time()), v.Value)
	}
	if b.Len() == 0 {
		b.WriteString(emptyResult)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// emptyResult is printed in place of a table or plot if the result has no series.
const emptyResult = "no series\n"

func writeVector(b *strings.Builder, v model.Vector) {
	w := cli.NewText(b)
	for i, s := range v {
		if i == 0 {
			w.Linef("at %s", formatTime(s.Timestamp.Time()))
		}
		if s.Histogram == nil {
			w.Row(s.Metric, formatFloat(float64(s.Value)))
			continue
		}
		_ = w.Flush() // Writing to a strings.Builder cannot fail.
		fmt.Fprintf(b, "%s  %s\n", s.Metric, histogramSummary(s.Histogram))
		writeBars(b, s.Histogram)
	}
	_ = w.Flush()
}

// eachPoint calls f with the timestamp and formatted value of each float and histogram sample of s,
// in time order.
func eachPoint(s *model.SampleStream, f func(t model.Time, text string)) {
	floats, histograms := s.Values, s.Histograms
	for len(floats) > 0 || len(histograms) > 0 {
		if len(histograms) == 0 || len(floats) > 0 && floats[0].Timestamp <= histograms[0].Timestamp {
			f(floats[0].Timestamp, formatFloat(float64(floats[0].Value)))
			floats = floats[1:]
			continue
		}
		f(histograms[0].Timestamp, formatHistogram(histograms[0].Histogram))
		histograms = histograms[1:]
	}
}

// histogramSummary formats the count, sum and mean of h.
func histogramSummary(h *model.SampleHistogram) string {
	text := fmt.Sprintf("histogram: count %s, sum %s", formatFloat(float64(h.Count)), formatFloat(float64(h.Sum)))
	if h.Count > 0 {
		text += ", mean " + strconv.FormatFloat(float64(h.Sum)/float64(h.Count), 'g', 6, 64)
	}
	return text
}

// formatHistogram formats h on one line, with its buckets in interval notation. A square bracket
// marks an inclusive bound, and a parenthesis an exclusive bound.
func formatHistogram(h *model.SampleHistogram) string {
	var b strings.Builder
	fmt.Fprintf(&b, "{count:%s, sum:%s", formatFloat(float64(h.Count)), formatFloat(float64(h.Sum)))
	for _, bucket := range h.Buckets {
		fmt.Fprintf(&b, ", %s:%s", formatBounds(bucket), formatFloat(float64(bucket.Count)))
	}
	return b.String() + "}"
}

func formatBounds(b *model.HistogramBucket) string {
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

// barWidth is the length, in characters, of the bar for the histogram bucket with the highest
// count.
const barWidth = 40

// writeBars draws a horizontal bar for each bucket of h.
func writeBars(b *strings.Builder, h *model.SampleHistogram) {
	maxCount := 0.0
	for _, bucket := range h.Buckets {
		maxCount = max(maxCount, float64(bucket.Count))
	}
	w := cli.NewText(b)
	for _, bucket := range h.Buckets {
		length := 0
		if bucket.Count > 0 {
			length = min(max(1, int(math.Round(barWidth*float64(bucket.Count)/maxCount))), barWidth)
		}
		w.Row("  "+formatBounds(bucket), strings.Repeat("█", length)+" "+formatFloat(float64(bucket.Count)))
	}
	_ = w.Flush() // Writing to a strings.Builder cannot fail.
}

// writeCSV writes one CSV row per sample. The columns are the sorted label names of the result, the
// UTC time and the value. Histograms are written in their one-line form. A label that a series does
// not have is left empty, as in PromQL.
func writeCSV(w io.Writer, value model.Value) error {
	seen := map[string]struct{}{}
	eachSample(value, func(m model.Metric, _ model.Time, _ string) {
		for name := range m {
			seen[string(name)] = struct{}{}
		}
	})
	names := slices.Sorted(maps.Keys(seen))

	out := csv.NewWriter(w)
	var header []string
	for _, name := range names {
		header = append(header, escapeFormula(name))
	}
	_ = out.Write(append(header, "time", "value")) // out.Error reports write errors at the end.
	eachSample(value, func(m model.Metric, t model.Time, text string) {
		line := make([]string, 0, len(names)+2)
		for _, name := range names {
			line = append(line, escapeFormula(string(m[model.LabelName(name)])))
		}
		if value.Type() == model.ValString {
			text = escapeFormula(text)
		}
		_ = out.Write(append(line, formatTime(t.Time()), text))
	})
	out.Flush()
	return out.Error()
}

// escapeFormula prepends an apostrophe to a text that a spreadsheet could evaluate. Any writer of the
// tenant chooses the labels, and a formula can send the sheet to another host. A text that starts with
// an apostrophe gets one too, so that removing the first apostrophe restores every text.
func escapeFormula(text string) string {
	first, _ := utf8.DecodeRuneInString(text)
	if strings.ContainsRune("=+-@＝＋－＠'", first) || unicode.IsSpace(first) || unicode.IsControl(first) {
		return "'" + text
	}
	return text
}

// eachSample calls f for every sample in value. The samples of each series are visited in time
// order.
func eachSample(value model.Value, f func(m model.Metric, t model.Time, text string)) {
	switch v := value.(type) {
	case model.Vector:
		for _, s := range v {
			text := formatFloat(float64(s.Value))
			if s.Histogram != nil {
				text = formatHistogram(s.Histogram)
			}
			f(s.Metric, s.Timestamp, text)
		}
	case model.Matrix:
		for _, s := range v {
			eachPoint(s, func(t model.Time, text string) { f(s.Metric, t, text) })
		}
	case *model.Scalar:
		f(nil, v.Timestamp, formatFloat(float64(v.Value)))
	case *model.String:
		f(nil, v.Timestamp, v.Value)
	}
}
