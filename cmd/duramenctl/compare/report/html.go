package report

import (
	"bytes"
	_ "embed" // for the template
	"fmt"
	"html/template"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/verdict"
)

// The size of the plot area. The template has the same numbers.
const plotWidth, plotHeight = 800, 120

//go:embed report.html
var pageTemplate string

// HTML returns a page without scripts or external resources.
func (r *Report) HTML() ([]byte, error) {
	page, err := template.New("").Funcs(template.FuncMap{"graph": newGraph, "time": formatTime}).Parse(pageTemplate)
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	err = page.Execute(&b, r)
	return b.Bytes(), err
}

// graph holds the SVG paths and the axis labels for one series on both systems.
type graph struct {
	Old, New            string
	Marker              int // horizontal position of the first difference
	Low, High, From, To string
}

// newGraph returns nil if the example has no finite value.
func newGraph(e verdict.Example) *graph {
	from, to := e.Time.UnixMilli(), e.Time.UnixMilli()
	low, high := math.Inf(1), math.Inf(-1)
	var times, intervals []int64
	for _, p := range slices.Concat(e.OldPoints, e.NewPoints) {
		from, to, times = min(from, p.T), max(to, p.T), append(times, p.T)
		if isFinite(p.V) {
			low, high = min(low, p.V), max(high, p.V)
		}
	}
	if low > high {
		return nil
	}
	for i := 1; i < len(times); i++ {
		if times[i] > times[i-1] {
			intervals = append(intervals, times[i]-times[i-1])
		}
	}
	var maxInterval int64 // A longer interval is drawn as a gap.
	if slices.Sort(intervals); len(intervals) > 0 {
		maxInterval = intervals[(len(intervals)-1)/2] * 3 / 2
	}

	x := func(t int64) int { return scale(float64(t), float64(from), float64(to), plotWidth) }
	path := func(points []promapi.Point) string {
		points = slices.DeleteFunc(slices.Clone(points), func(p promapi.Point) bool { return !isFinite(p.V) })
		var b strings.Builder
		for i, p := range points {
			format := "L%d %d"
			if i == 0 || p.T-points[i-1].T > maxInterval {
				format = "M%d %dm-2 0h4m-2 0" // The dash keeps a single point visible.
			}
			fmt.Fprintf(&b, format, x(p.T), plotHeight-scale(p.V, low, high, plotHeight))
		}
		return b.String()
	}

	g := &graph{
		Old: path(e.OldPoints), New: path(e.NewPoints), Marker: x(e.Time.UnixMilli()),
		From: formatTime(time.UnixMilli(from)), To: formatTime(time.UnixMilli(to)),
	}
	for digits := 4; digits <= 12 && g.Low == g.High; digits++ {
		g.Low, g.High = strconv.FormatFloat(low, 'g', digits, 64), strconv.FormatFloat(high, 'g', digits, 64)
	}
	return g
}

// scale maps [low, high] to [0, size]. Halving the numbers prevents an overflow.
func scale(v, low, high float64, size int) int {
	if high/2 == low/2 {
		return size / 2
	}
	return int(math.Round((v/2 - low/2) / (high/2 - low/2) * float64(size)))
}

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

func isFinite(v float64) bool { return !math.IsNaN(v) && !math.IsInf(v, 0) }
