package leaf

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
)

// evaluator decodes the chunks of a series and computes the value of a selector or range function
// at each query step. Only one goroutine may use it at a time.
type evaluator struct {
	ctx    context.Context //nolint:containedctx // The evaluator does not outlive the evaluation.
	leaf   *Leaf
	memory *workingMemory
	start  int64 // timestamp of the first step of the current row
	window window
	mixed  mixedWindow // replaces window for series that contain histograms
	// acquireCPU begins a turn on a core that all tenants share. releaseCPU ends it, and is nil between turns.
	acquireCPU func(context.Context) (func(), error)
	releaseCPU func()
	// keepsRows is true if a leaf without an aggregation uses the results. Its histograms outlive the batch.
	keepsRows bool

	// At most one of these replaces Prometheus' function for float samples.
	stretch stretchKernel
	kernel  kernel

	in     promql.Matrix // reused function argument that holds one series
	helper promql.EvalNodeHelper
}

// newEvaluator returns an evaluator for the PromQL subexpression l. The from argument is the
// timestamp of the oldest sample that the evaluator may use.
func newEvaluator(ctx context.Context, l *Leaf, from int64) *evaluator {
	e := &evaluator{ctx: ctx, leaf: l, stretch: newStretchKernel(l), in: make(promql.Matrix, 1)}
	e.window.from, e.window.keepStale, e.window.windows = from, l.call == nil, l.Windows()
	e.window.mint, e.window.maxt = l.times()
	if l.call == nil {
		return e
	}
	e.helper.Out = make(promql.Vector, 0, 1)
	e.kernel = newKernel(l)
	e.keepsRows = slices.ContainsFunc(l.shared, func(s *Leaf) bool { return s.aggregate == nil })
	if x, ok := e.stretch.(*extrapolation); ok {
		e.window.counter = x.counter
	}
	return e
}

// batch is a group of series that one evaluator processes together, along with their results.
type batch struct {
	labels []labels.Labels
	runs   []samplemerge.Run // the runs of all series, concatenated in series order
	ends   []int             // for each series, the end index of its runs
	spans  []array.Span      // for each series, the steps of its row
	steps  int               // total length of the spans
	bytes  int               // approximate memory of the chunks and rows

	histogramBytes int // of the results, as added to the workingMemory

	rows []float64 // the rows of all series, concatenated
	// Per series, one entry per step; nil for a series or step without histograms.
	histograms  [][]*histogram.FloatHistogram
	differences differences // owns the histograms that only aggregations use
	values      []int       // per series, the number of steps that have a float or a histogram
	annotations annotations.Annotations
	err         error
	done        chan struct{} // closed once the batch has been evaluated
}

// evaluate computes the value of each series in the batch at each query step. It stores the values
// in b.rows and any error in b.err.
func (e *evaluator) evaluate(b *batch) {
	defer array.Recover(&b.err)
	defer e.endTurn()
	if b.err = e.nextTurn(); b.err != nil {
		return
	}

	rows, begin := b.rows, 0
	b.values, b.histograms = b.values[:0], b.histograms[:0]
	for i, end := range b.ends {
		runs := b.runs[begin:end]
		e.window.reset(runs)
		begin = end
		row := rows[:b.spans[i].Len()]
		rows, e.start = rows[len(row):], e.leaf.grid.At(b.spans[i].First)

		var (
			n          int
			histograms []*histogram.FloatHistogram
		)
		switch {
		case e.stretch != nil:
			n, b.err = e.fillStretches(row)
		case e.kernel != nil:
			n, b.err = e.slide(row, b.labels[i], &b.annotations)
		default:
			n, b.err = e.apply(row, b.labels[i], &b.annotations)
		}
		if errors.Is(b.err, errNotFloats) {
			n, histograms, b.err = e.applyMixed(row, runs, b.labels[i], b)
		}

		if b.err != nil {
			return
		}
		b.values, b.histograms = append(b.values, n), append(b.histograms, histograms)
	}
}

// slide evaluates a range function, such as max_over_time, for one series by sliding a window over
// its samples. It fills the row argument with one result per query step, and returns the number of
// steps that have a result.
func (e *evaluator) slide(row []float64, lset labels.Labels, annos *annotations.Annotations) (values int, err error) {
	l := e.leaf
	e.kernel.reset()
	at := e.start
	for i := range row {
		to := at - l.offset
		points, err := e.window.move(to-l.window, to)
		if err != nil {
			return 0, err
		}
		if err := e.countSamples(len(points)); err != nil {
			return 0, err
		}

		v, ok := e.kernel.value(&e.window, points)
		if e.window.useReference {
			e.window.useReference, e.in[0].Metric = false, lset
			if e.window.holes.count > 0 {
				return 0, rollup.ErrNeedsSamples
			}
			v, ok = e.call(points, at, annos)
		}

		row[i] = v
		if ok {
			values++
		} else {
			row[i] = array.NoValue()
		}
		at += l.grid.Step
	}
	return values, nil
}

const (
	// samplesPerTurn is the number of samples to process before checking for cancellation and letting other
	// queries use the core. That takes a few milliseconds, or ten times as long for functions that sort.
	samplesPerTurn = 1 << 20
	// histogramCost makes histograms trigger cancellation checks more often, because they are
	// slower to process. One histogram counts as this many float samples.
	histogramCost = 256
)

// countSamples counts processed samples, and begins a new turn if the current one is used up. One series
// can take minutes. It returns the cause of the context if the query was canceled.
func (e *evaluator) countSamples(samples int) error {
	if e.window.visited += samples; e.window.visited <= samplesPerTurn {
		return nil
	}
	return e.nextTurn()
}

// nextTurn releases the evaluator's core, if it has one, and waits for the next.
func (e *evaluator) nextTurn() (err error) {
	e.endTurn()
	if err := context.Cause(e.ctx); err != nil {
		return err
	}
	e.releaseCPU, err = e.acquireCPU(e.ctx)
	return err
}

func (e *evaluator) endTurn() {
	if e.releaseCPU != nil {
		e.releaseCPU()
	}
	e.window.visited, e.releaseCPU = 0, nil
}

// apply evaluates a range function for one series by calling Prometheus' implementation for each
// non-empty window. It stores one value per query step in the slice row, and returns the number of
// steps with a value.
func (e *evaluator) apply(row []float64, lset labels.Labels, annos *annotations.Annotations) (values int, err error) {
	l := e.leaf
	e.in[0].Metric = lset
	at := e.start
	for i := range row {
		to := at - l.offset
		points, err := e.window.move(to-l.window, to)
		if err != nil {
			return 0, err
		}
		if err := e.countSamples(len(points)); err != nil {
			return 0, err
		}
		row[i] = array.NoValue()
		if len(points) > 0 {
			if v, ok := e.call(points, at, annos); ok {
				row[i] = v
				values++
			}
		}
		at += l.grid.Step
	}
	return values, nil
}

// call applies the PromQL range function, as implemented by Prometheus, to one window of samples of
// the current series. ok is false if the function returns no sample.
func (e *evaluator) call(points []promql.FPoint, at int64, annos *annotations.Annotations) (v float64, ok bool) {
	e.in[0].Floats, e.helper.Ts = points, at
	out, stepAnnos := e.leaf.function(e.leaf.constants, e.in, e.leaf.call.Args, &e.helper)
	if len(stepAnnos) > 0 {
		annos.Merge(stepAnnos)
	}
	if e.helper.Out = out[:0]; len(out) == 0 {
		return 0, false
	}
	return out[0].F, true
}
