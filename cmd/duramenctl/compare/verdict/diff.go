package verdict

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// These limits bound the memory that a difference occupies until the report is written.
const (
	maxExamples      = 3
	maxExamplePoints = 500
)

// tolerance accepts two numbers that satisfy either bound.
type tolerance struct{ relative, absolute float64 }

func (t tolerance) numbers(a, b float64) bool {
	if !isFinite(a) || !isFinite(b) {
		return a == b || math.IsNaN(a) && math.IsNaN(b)
	}
	return math.Abs(a-b) <= max(t.absolute, t.relative*max(math.Abs(a), math.Abs(b)))
}

func (t tolerance) points(a, b promapi.Point) bool {
	if a.H == nil || b.H == nil {
		return a.H == b.H && t.numbers(a.V, b.V)
	}
	bounds := tolerance{relative: 1e-14} // A server computes the boundaries from the schema.
	return t.numbers(a.V, b.V) && t.numbers(float64(a.H.Sum), float64(b.H.Sum)) &&
		slices.EqualFunc(a.H.Buckets, b.H.Buckets, func(x, y [4]promapi.Number) bool {
			return x[0] == y[0] && bounds.numbers(float64(x[1]), float64(y[1])) &&
				bounds.numbers(float64(x[2]), float64(y[2])) && t.numbers(float64(x[3]), float64(y[3]))
		})
}

// Diff describes how Duramen's series differ from the old system's series. "Missing" means absent in Duramen.
// The numbers of samples cover only the series that both systems have.
type Diff struct {
	MissingSeries   int       `json:"missing_series"`
	ExtraSeries     int       `json:"extra_series"`
	MissingSamples  int       `json:"missing_samples"`
	ExtraSamples    int       `json:"extra_samples"`
	DifferentValues int       `json:"different_values"`
	Examples        []Example `json:"examples"`

	hint string
}

// Example is the first difference in one series.
type Example struct {
	Series string    `json:"series"`
	Time   time.Time `json:"time"`
	Old    string    `json:"old"`
	New    string    `json:"new"`

	// OldPoints and NewPoints surround Time.
	OldPoints, NewPoints []promapi.Point `json:"-"`
}

func (e Example) String() string {
	return fmt.Sprintf("%s at %s: old %s, new %s", e.Series, e.Time.Format(time.RFC3339Nano), e.Old, e.New)
}

// diffSeries returns nil if the series are equal.
func diffSeries(before, after []promapi.Series, t tolerance) *Diff {
	var d Diff
	for a, b := range align(before, after, func(s *promapi.Series) string { return s.Name }) {
		name, both := cmp.Or(a, b).Name, a != nil && b != nil
		if a == nil {
			d.ExtraSeries++
			a = &promapi.Series{}
		} else if b == nil {
			d.MissingSeries++
			b = &promapi.Series{}
		}

		needsExample := len(d.Examples) < maxExamples
		for p, q := range align(a.Points, b.Points, func(p *promapi.Point) int64 { return p.T }) {
			switch {
			case !both:
			case p == nil:
				d.ExtraSamples++
			case q == nil:
				d.MissingSamples++
			case !t.points(*p, *q):
				d.DifferentValues++
			default:
				continue
			}
			if needsExample {
				needsExample = false
				at := cmp.Or(p, q).T
				d.Examples = append(d.Examples, Example{
					Series: fmt.Sprintf("%.2000s", name), Time: time.UnixMilli(at).UTC(),
					Old: describePoint(p), New: describePoint(q),
					OldPoints: around(a.Points, at), NewPoints: around(b.Points, at),
				})
			}
		}
	}
	if len(d.Examples) == 0 {
		return nil
	}
	if d.MissingSeries > 0 && d.ExtraSeries > 0 {
		d.hint = labelHint(before, after)
	}
	return &d
}

// String returns the counts as a sentence.
func (d *Diff) String() string {
	var parts []string
	add := func(n int, singular, plural string) {
		if n == 1 {
			parts = append(parts, "1 "+singular)
		} else if n > 1 {
			parts = append(parts, fmt.Sprintf("%d %s", n, plural))
		}
	}
	add(d.MissingSeries, "series is missing", "series are missing")
	add(d.ExtraSeries, "series is only in Duramen", "series are only in Duramen")
	add(d.MissingSamples, "sample is missing", "samples are missing")
	add(d.ExtraSamples, "sample is only in Duramen", "samples are only in Duramen")
	add(d.DifferentValues, "value differs", "values differ")
	return strings.Join(parts, ", ") + "." + d.hint
}

// step returns a step of q at which the results differ.
func (d *Diff) step(q promapi.Query) int64 {
	return min(max(d.Examples[0].Time.UnixMilli(), q.Start), q.End)
}

// align pairs the elements of two sorted slices by key. An element without a partner is paired with nil.
func align[T any, K cmp.Ordered](a, b []T, key func(*T) K) iter.Seq2[*T, *T] {
	return func(yield func(*T, *T) bool) {
		for len(a) > 0 || len(b) > 0 {
			var x, y *T
			switch {
			case len(b) == 0 || len(a) > 0 && key(&a[0]) < key(&b[0]):
				x, a = &a[0], a[1:]
			case len(a) == 0 || key(&b[0]) < key(&a[0]):
				y, b = &b[0], b[1:]
			default:
				x, a = &a[0], a[1:]
				y, b = &b[0], b[1:]
			}
			if !yield(x, y) {
				return
			}
		}
	}
}

// around copies the points near a time. Histograms keep only their count.
func around(points []promapi.Point, at int64) []promapi.Point {
	i, _ := slices.BinarySearchFunc(points, at, func(p promapi.Point, t int64) int { return cmp.Compare(p.T, t) })
	from := max(0, min(i-maxExamplePoints/2, len(points)-maxExamplePoints))
	points = slices.Clone(points[from:min(from+maxExamplePoints, len(points))])
	for i := range points {
		points[i].H = nil
	}
	return points
}

func describePoint(p *promapi.Point) string {
	if p == nil {
		return "absent"
	}
	return fmt.Sprintf("%.300s", p)
}

func isFinite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }
