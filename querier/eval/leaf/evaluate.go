package leaf

import (
	"context"
	"errors"
	"runtime"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

const (
	// batchBytes and batchSeries limit a batch of series that one worker evaluates: the memory of
	// its chunks and results, and its number of series. A batch may exceed batchBytes by one
	// series.
	batchBytes, batchSeries = 256 << 10, 512
	// maxInFlightBytes limits the total memory of the batches that one evaluation has in flight.
	// Source.Working lowers this limit. A single batch may exceed both.
	maxInFlightBytes = 64 << 20
	// histogramBytes is the estimated size of a native histogram that has not been decoded yet.
	histogramBytes = 1 << 10
)

// Size is an amount of stored data.
type Size struct {
	Series int
	// Bytes is the size of all chunks, and OldBytes that of the chunks that begin before Source.OldBefore.
	Bytes, OldBytes int64
}

// Source gives Leaf.Evaluate access to the stored series, and to the query's memory and CPU limits.
type Source struct {
	// Select returns the matching series with their untrimmed chunks that overlap w.Times. It may
	// return a rollup chunk for a day that w.Fit accepts. Evaluate may then fail with an error of
	// package rollup. The chunks must stay valid until Evaluate returns, and several goroutines may
	// decode them. Evaluate ignores samples before the returned time from.
	Select func(w *rollup.Windows, matchers []*labels.Matcher) (_ storage.ChunkSeriesSet, from int64)
	// Arena provides the memory of the result.
	Arena *array.Arena
	// Working limits the memory that the evaluation needs besides its result. It may be nil.
	Working WorkingBudget
	// AcquireCPU blocks until the caller may use a core for one turn, which takes a few milliseconds.
	// It returns a function that releases the CPU slot. It must be safe for concurrent use.
	AcquireCPU func(context.Context) (end func(), err error)
	// Buffers recycles working memory between evaluations. It may be nil.
	Buffers *Buffers
	// Observe may be nil. It is called for each series with the amount that the leaf has read so far. An error
	// ends the evaluation.
	Observe func(Size) error
	// OldBefore defines Size.OldBytes. It is in milliseconds since the Unix epoch.
	OldBefore int64
	// Split may be nil. Otherwise, Evaluate delegates each read to it. Unless it fails, it must have called
	// Leaf.EvaluateWhole or Join.Finish.
	Split func(ctx context.Context, reader *Leaf, source Source) error
}

// Evaluate computes the result of the PromQL subexpression l from the series in source. Other
// subexpressions of the query that select the same series are computed in the same pass. A later
// Evaluate call on such a subexpression returns its stored result.
//
// The calling goroutine lists the series and chunks and collects the results. Up to GOMAXPROCS
// worker goroutines decode and evaluate the series. All workers exit before Evaluate returns.
func (l *Leaf) Evaluate(ctx context.Context, source Source) (*array.Matrix, error) {
	if l.result == nil {
		var err error
		if source.Split != nil {
			err = source.Split(ctx, l.reader, source)
		} else {
			err = l.reader.EvaluateWhole(ctx, source)
		}
		if err != nil {
			return nil, err
		}
	}
	result := l.result
	l.result = nil
	return result, nil
}

// EvaluateWhole computes the results of l and of the leaves that share its read in this process, and stores
// them for Evaluate. It may be called again after an error.
func (l *Leaf) EvaluateWhole(ctx context.Context, source Source) error {
	results, err := l.read(ctx, source)
	for _, r := range results {
		if err == nil {
			err = r.finish()
		}
	}
	return err
}

// read reads the series of l once, and returns the unfinished result of each leaf that shares the read.
func (l *Leaf) read(ctx context.Context, source Source) ([]*result, error) {
	e := &evaluation{
		leaf: l, acquireCPU: source.AcquireCPU, cost: readcost.Of(ctx),
		observe: source.Observe, oldBefore: source.OldBefore,
		idle: make(chan *evaluator, runtime.GOMAXPROCS(0)), buffers: source.Buffers,
	}
	if source.Working != nil {
		e.memory = &workingMemory{budget: source.Working}
	}
	if e.buffers == nil {
		e.buffers = &Buffers{}
	}
	for range cap(e.idle) {
		e.idle <- nil // evaluators are created on first use
	}
	for _, s := range l.shared {
		e.results = append(e.results, newResult(s, source.Arena))
	}

	var set storage.ChunkSeriesSet
	set, e.from = source.Select(l.Windows(), l.selector.LabelMatchers)
	switch err := e.run(ctx, delta.Reject(l.DeltaGuard.Context(ctx), set, l.name)); {
	case errors.Is(err, delta.ErrFound): // Unlike ErrFound, a FallbackError passes between processes.
		return nil, array.FallbackError{Reason: array.ReasonDeltas}
	case err != nil:
		return nil, err
	}
	for _, r := range e.results {
		r.matrix.Warnings.Merge(set.Warnings())
	}
	return e.results, nil
}

// evaluation holds the state of one pass over the series of a PromQL selector. If several
// subexpressions of a query need these series, the same pass computes all their results.
type evaluation struct {
	leaf *Leaf // the leaf whose selector is read
	// from is the time before which samples are ignored.
	from       int64
	acquireCPU func(context.Context) (func(), error)
	observe    func(Size) error
	oldBefore  int64
	read       Size
	results    []*result
	cost       *readcost.Cost

	idle    chan *evaluator
	running []*batch // in series order
	bytes   int      // total size of the running batches
	buffers *Buffers
	memory  *workingMemory
}

// run splits the series of set into batches, evaluates the batches concurrently, and collects their
// results in series order.
func (e *evaluation) run(ctx context.Context, set storage.ChunkSeriesSet) error {
	defer func() {
		for _, b := range e.running { // batches remain only after an error or a panic
			<-b.done
		}
		for range len(e.idle) {
			if worker := <-e.idle; worker != nil {
				e.buffers.recycle(&worker.window)
			}
		}
	}()
	lister := samplemerge.Lister{Cost: e.cost, RejectStartTimestamps: samplemerge.DependsOnStartTimestamps(e.leaf.name)}
	b := e.buffers.getBatch()
	for set.Next() {
		s, first := set.At(), len(b.runs)
		lset := s.Labels()
		var err error
		if b.runs, err = lister.Append(b.runs, s); err != nil {
			if errors.Is(err, samplemerge.ErrStartTimestamps) {
				return array.FallbackError{Reason: array.ReasonStartTimestamps}
			}
			return err
		}
		b.labels, b.ends = append(b.labels, lset), append(b.ends, len(b.runs))
		span := e.leaf.spanOf(b.runs[first:])
		b.spans, b.steps = append(b.spans, span), b.steps+span.Len()

		bytes := 8 * span.Len()
		if len(b.runs) > first && hasHistograms(&b.runs[first]) {
			bytes *= histogramBytes / 8
		}
		chunkBytes, err := e.measure(b.runs[first:])
		if bytes += chunkBytes; err != nil {
			return err
		}
		if b.bytes += bytes; b.bytes+bytes <= batchBytes && len(b.ends) < batchSeries {
			continue
		}

		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		for len(e.running) > cap(e.idle)+1 || len(e.running) > 0 && !e.hasRoomFor(b) {
			if err := e.collect(ctx); err != nil {
				return err
			}
		}
		evaluate := e.start(ctx, b)
		go evaluate()
		b = e.buffers.getBatch()
	}

	if err := set.Err(); err != nil {
		return err
	}

	last := e.start(ctx, b)
	// The batch accounts for its own time, although it runs in this goroutine.
	waited := e.cost.Wait(readcost.Evaluation)
	last()
	waited()
	for len(e.running) > 0 {
		if err := e.collect(ctx); err != nil {
			return err
		}
	}
	return nil
}

// hasRoomFor reports whether b fits into memory beside the running batches.
func (e *evaluation) hasRoomFor(b *batch) bool {
	return int64(e.bytes+b.bytes) <= min(maxInFlightBytes, e.memory.free())
}

// measure returns the size of the chunks of one series, and calls Source.Observe.
func (e *evaluation) measure(runs []samplemerge.Run) (bytes int, err error) {
	for i := range runs {
		n := runs[i].ChunkBytes()
		if bytes += n; runs[i].MinTime < e.oldBefore {
			e.read.OldBytes += int64(n)
		}
	}
	e.read.Series++
	e.read.Bytes += int64(bytes)
	if e.observe != nil {
		err = e.observe(e.read)
	}
	return bytes, err
}

// start waits until a worker is free to evaluate the batch of series b, and marks the batch as
// running. The caller must call the returned function, which performs the evaluation.
func (e *evaluation) start(ctx context.Context, b *batch) (evaluate func()) {
	if cap(b.rows) < b.steps {
		b.rows = make([]float64, b.steps)
	} else {
		b.rows = b.rows[:b.steps]
	}

	waited := e.cost.Wait(readcost.Evaluation)
	worker := <-e.idle
	waited()
	if worker == nil {
		worker = newEvaluator(ctx, e.leaf, e.from)
		worker.memory, worker.window.size.memory, worker.mixed.size.memory = e.memory, e.memory, e.memory
		worker.acquireCPU = e.acquireCPU
		e.buffers.equip(&worker.window)
	}

	b.done = make(chan struct{})
	e.running, e.bytes = append(e.running, b), e.bytes+b.bytes
	return func() {
		defer close(b.done)
		defer func() { e.idle <- worker }()
		worker.evaluate(b)
	}
}

// collect waits until the oldest batch of series in progress has been evaluated. It then adds the
// batch's values to the results, and keeps its buffers for reuse.
func (e *evaluation) collect(ctx context.Context) error {
	b := e.running[0]
	waited := e.cost.Wait(readcost.Evaluation)
	<-b.done
	waited()
	e.running, e.bytes = e.running[1:], e.bytes-b.bytes
	e.memory.remove(b.histogramBytes)
	if b.err != nil {
		return b.err
	}
	if len(b.annotations) > 0 && len(e.results) > 1 {
		// Each leaf would need the annotations with its own position in the query.
		return array.FallbackError{Reason: "warnings"}
	}

	rows := b.rows
	for i, lset := range b.labels {
		span := b.spans[i]
		row := array.Row{Labels: lset, First: span.First, Values: rows[:span.Len()], Histograms: b.histograms[i]}
		if rows = rows[span.Len():]; b.values[i] == 0 {
			continue
		}
		for _, r := range e.results {
			// Several leaves may share one read with a broader selector.
			selected, err := r.extraMatchers.Matches(ctx, lset.Get)
			if err != nil {
				return context.Cause(ctx)
			}
			if !selected {
				continue
			}
			err = r.add(row)
			if err == nil && r.leaf.shards > 0 {
				err = r.noteOrigin(lset)
			}
			if err != nil {
				return err
			}
		}
	}

	e.results[0].matrix.Warnings.Merge(b.annotations)
	clear(b.labels)
	clear(b.runs)
	clear(b.histograms)
	b.differences.reset()
	*b = batch{
		labels:      b.labels[:0],
		runs:        b.runs[:0],
		ends:        b.ends[:0],
		spans:       b.spans[:0],
		rows:        b.rows,
		values:      b.values,
		histograms:  b.histograms,
		differences: b.differences,
	}
	e.buffers.putBatch(b)
	return nil
}
