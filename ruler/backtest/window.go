package backtest

import (
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// These sizes are in bytes. seriesBytes includes the series' entries in the lists of one evaluation.
const (
	pointBytes  = 24
	seriesBytes = 200
	stepBytes   = 32
)

// window is a copy of a query result, arranged by step. The copy lets the query release its concurrency slot
// before label templates run their own queries.
type window struct {
	steps [][]point
	bytes int64
}

type point struct {
	*series

	f float64
	h *histogram.FloatHistogram
}

type series struct {
	metric labels.Labels
	alert  *alertState // the alert from the latest expansion of the labels, or nil
}

func (p point) sample(at time.Time) promql.Sample {
	return promql.Sample{Metric: p.metric, T: at.UnixMilli(), F: p.f, H: p.h}
}

// windowBytes returns the memory of the window for a matrix with n steps.
func windowBytes(matrix promql.Matrix, n int) int64 {
	size := int64(n) * stepBytes
	for _, s := range matrix {
		size += seriesBytes + rulememory.HeapBytes(s.Metric.ByteSize()) + int64(len(s.Floats))*pointBytes
		for _, p := range s.Histograms {
			size += pointBytes + int64(p.H.Size())
		}
	}
	return size
}

// pointsByStep copies a matrix with n steps.
func pointsByStep(matrix promql.Matrix, start time.Time, interval time.Duration, n int) [][]point {
	first, width := start.UnixMilli(), interval.Milliseconds()
	counts, total := make([]int, n), 0
	for _, s := range matrix {
		total += len(s.Floats) + len(s.Histograms)
		for _, p := range s.Floats {
			counts[(p.T-first)/width]++
		}
		for _, p := range s.Histograms {
			counts[(p.T-first)/width]++
		}
	}

	steps, unused := make([][]point, n), make([]point, total)
	for i, count := range counts {
		steps[i], unused = unused[:0:count], unused[count:]
	}
	for _, s := range matrix {
		owner := &series{metric: s.Metric.Copy()}
		for _, p := range s.Floats {
			i := (p.T - first) / width
			steps[i] = append(steps[i], point{series: owner, f: p.F})
		}
		for _, p := range s.Histograms {
			i := (p.T - first) / width
			steps[i] = append(steps[i], point{series: owner, h: p.H.Copy()})
		}
	}
	return steps
}

// needsInstantQueries reports whether a step of a range query can differ from an instant query at the same time.
// That is the case if the expression refers to the range itself, or selects series for the whole range.
func needsInstantQueries(expr string) bool {
	var previous, item parser.Item
	for lexer := parser.Lex(expr); ; {
		switch lexer.NextItem(&item); item.Typ {
		case parser.EOF, parser.ERROR:
			return false
		case parser.COMMENT:
			continue
		case parser.LIMITK:
			return true
		case parser.LEFT_PAREN:
			switch strings.ToLower(previous.Val) {
			case "start", "end", "step", "range", "info":
				return true
			}
		}
		previous = item
	}
}
