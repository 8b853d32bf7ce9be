package promapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/model"
)

// Result is a query result of any type. A scalar is one series without labels. A string is one series that
// has the text in the label "string".
type Result struct {
	Type    string
	Series  []Series // sorted by Name; each has at least one point
	Latency time.Duration
	Warning error // matches ErrNoResult if the server reported that data may be missing
}

// Series is one series of a Result.
type Series struct {
	Name     string // Labels.String()
	Labels   Labels
	Points   []Point // sorted by time
	Position int     // index in the response
}

// Labels is a label set.
type Labels map[string]string

// String returns an unambiguous text such as up{instance="a", job="b"}.
func (l Labels) String() string {
	var metric string
	var pairs []string
	for _, name := range slices.Sorted(maps.Keys(l)) {
		switch value := l[name]; {
		case value == "":
		case name == model.MetricNameLabel && model.LegacyValidation.IsValidMetricName(value):
			metric = value
		case model.LegacyValidation.IsValidLabelName(name):
			pairs = append(pairs, name+"="+strconv.Quote(value))
		default:
			pairs = append(pairs, strconv.Quote(name)+"="+strconv.Quote(value))
		}
	}
	return metric + "{" + strings.Join(pairs, ", ") + "}"
}

// Point is a float sample or a native histogram.
type Point struct {
	T int64   // milliseconds since the Unix epoch
	V float64 // the value, or the count of H
	H *Histogram
}

// Histogram is a native histogram. Each bucket has a boundary rule, two boundaries and a count.
type Histogram struct {
	Count, Sum Number
	Buckets    [][4]Number
}

// Number is a float that may be quoted in JSON.
type Number float64

// UnmarshalJSON implements json.Unmarshaler.
func (n *Number) UnmarshalJSON(data []byte) error {
	v, err := strconv.ParseFloat(string(bytes.Trim(data, "\" \t\r\n")), 64)
	if err != nil {
		return fmt.Errorf("invalid number %.40q", data)
	}
	*n = Number(v)
	return nil
}

// UnmarshalJSON decodes a pair of a timestamp and a value.
func (p *Point) UnmarshalJSON(data []byte) error {
	at, value, _ := bytes.Cut(bytes.Trim(data, "[]"), []byte(","))
	var t Number
	if err := t.UnmarshalJSON(at); err != nil {
		return err
	}
	p.T = int64(math.Round(float64(t) * 1000))
	if !bytes.HasPrefix(bytes.TrimSpace(value), []byte("{")) {
		return (*Number)(&p.V).UnmarshalJSON(value)
	}
	p.H = &Histogram{}
	err := json.Unmarshal(value, p.H)
	p.V = float64(p.H.Count)
	return err
}

// String returns the value without the timestamp.
func (p Point) String() string {
	if p.H == nil {
		return strconv.FormatFloat(p.V, 'g', -1, 64)
	}
	parts := []string{fmt.Sprintf("count:%g, sum:%g", p.H.Count, p.H.Sum)}
	for _, b := range p.H.Buckets {
		parts = append(parts, fmt.Sprintf("%.4g..%.4g:%g", b[1], b[2], b[3]))
	}
	return "{" + strings.Join(parts, ", ") + "}"
}

func decodeResult(data []byte) (Result, error) {
	var body struct {
		ResultType string
		Result     json.RawMessage
	}
	if err := json.Unmarshal(data, &body); err != nil {
		return Result{}, err
	}
	result := Result{Type: body.ResultType}
	add := func(l Labels, points ...Point) {
		if len(points) > 0 {
			slices.SortStableFunc(points, func(a, b Point) int { return cmp.Compare(a.T, b.T) })
			result.Series = append(result.Series, Series{l.String(), l, points, len(result.Series)})
		}
	}

	switch body.ResultType {
	case "scalar":
		var p Point
		if err := json.Unmarshal(body.Result, &p); err != nil {
			return Result{}, err
		}
		add(nil, p)
	case "string":
		var s model.String
		if err := json.Unmarshal(body.Result, &s); err != nil {
			return Result{}, err
		}
		add(Labels{"string": s.Value}, Point{T: int64(s.Timestamp)})
	case "vector", "matrix":
		if err := decodeSeries(body.Result, add); err != nil {
			return Result{}, err
		}
	default:
		return Result{}, errors.New("unknown result type")
	}
	slices.SortStableFunc(result.Series, func(a, b Series) int { return cmp.Compare(a.Name, b.Name) })
	return result, nil
}

// decodeSeries decodes one series at a time, so that a long list of empty objects occupies no memory.
func decodeSeries(data []byte, add func(Labels, ...Point)) error {
	d := json.NewDecoder(bytes.NewReader(data))
	if first, err := d.Token(); err != nil || first != nil && first != json.Delim('[') {
		return errors.New("the result is not a list")
	}
	for d.More() {
		var s struct {
			Metric             Labels
			Value, Histogram   *Point
			Values, Histograms []Point
		}
		if err := d.Decode(&s); err != nil {
			return err
		}
		if p := cmp.Or(s.Histogram, s.Value); p != nil {
			s.Values = append(s.Values, *p)
		}
		add(s.Metric, append(s.Values, s.Histograms...)...)
	}
	return nil
}
