package vmimport

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
)

// maxLineBytes bounds the memory for one line. It fits a year of samples at a 15-second interval.
const maxLineBytes = 64 << 20

// sample is a float sample. The timestamp is in milliseconds since the Unix epoch.
type sample struct {
	t int64
	v float64
}

// skipped counts the samples of an export that are not imported.
type skipped struct{ outside, duplicates int }

// decode reads the JSON lines of a VictoriaMetrics export and calls add for each line that has
// samples in p. Their timestamps increase strictly. Several lines can belong to one series.
func decode(r io.Reader, p period, skip *skipped, add func(labels.Labels, []sample) error) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), maxLineBytes)
	from, to := p.from.UnixMilli(), p.to.UnixMilli()
	// After a read error, Scan still returns the incomplete last line.
	for n := 1; lines.Scan() && lines.Err() == nil; n++ {
		lset, samples, err := decodeLine(lines.Bytes())
		decoded := len(samples)
		samples = slices.DeleteFunc(samples, func(s sample) bool { return s.t < from || s.t >= to })
		inside := len(samples)
		samples = slices.CompactFunc(samples, func(a, b sample) bool { return a.t == b.t })
		skip.outside += decoded - inside
		skip.duplicates += inside - len(samples)
		if len(samples) > 0 {
			err = add(lset, samples)
		}
		// VictoriaMetrics reports a failure during an export as an empty line and a line of text.
		if err != nil && len(lines.Bytes()) > 0 {
			return fmt.Errorf("line %d: %w: %.200q", n, err, lines.Bytes())
		}
	}
	return lines.Err()
}

func decodeLine(text []byte) (lset labels.Labels, _ []sample, _ error) {
	var line struct {
		Metric             map[string]string
		Values, Timestamps numbers
	}
	if err := json.Unmarshal(text, &line); err != nil {
		return lset, nil, err
	}
	replacements := 0
	for name, text := range line.Metric {
		replacements += strings.Count(name, replacement) + strings.Count(text, replacement)
		// Package labels panics at 16 MiB. VictoriaMetrics cannot store more than 64 KiB.
		if name == "" || len(name)+len(text) > 1<<20 {
			return lset, nil, fmt.Errorf("label %.50q has no name or exceeds 1 MiB", name)
		}
	}
	if replacements > 0 && replacements > countReplacements(text) {
		return lset, nil, errors.New("a label is not valid UTF-8, so different series could merge; correct or " +
			"exclude the series")
	}
	if lset = labels.FromMap(line.Metric).WithoutEmpty(); lset.IsEmpty() || len(line.Values) != len(line.Timestamps) {
		return lset, nil, fmt.Errorf("expected labels and %d timestamps", len(line.Values))
	}

	samples := make([]sample, len(line.Values))
	for i, v := range line.Values {
		samples[i] = sample{int64(line.Timestamps[i]), v}
	}
	// The largest value wins at a timestamp, as in the deduplication of VictoriaMetrics. A stale
	// marker is a NaN, which cmp.Compare orders before all numbers.
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Or(cmp.Compare(a.t, b.t), cmp.Compare(b.v, a.v)) })
	return lset, samples, nil
}

// replacement is the character that package json substitutes for invalid UTF-8 and for unpaired surrogates.
const replacement = "\uFFFD"

// countReplacements returns how often JSON text spells out that character.
func countReplacements(text []byte) int {
	return bytes.Count(text, []byte(replacement)) + bytes.Count(bytes.ToLower(text), []byte(`\ufffd`))
}

// numbers is an array in an export. Its elements are numbers, "Infinity", "-Infinity" or null. A
// float64 represents each timestamp that can be imported exactly.
type numbers []float64

// UnmarshalJSON implements json.Unmarshaler. It avoids the cost of reflection for each element.
func (n *numbers) UnmarshalJSON(array []byte) error {
	for text := range bytes.SplitSeq(bytes.Trim(array, "[] "), []byte(",")) {
		v, err := strconv.ParseFloat(string(bytes.Trim(text, ` "`)), 64)
		if err != nil && string(bytes.TrimSpace(text)) == "null" {
			// VictoriaMetrics exports each NaN as null. The only NaN that it stores is the stale marker.
			v = math.Float64frombits(value.StaleNaN)
		} else if err != nil {
			return err
		}
		*n = append(*n, v)
	}
	return nil
}
