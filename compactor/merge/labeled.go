package merge

import (
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
)

// Estimated memory, in bytes, of a labeledSeries without its labels and chunks, and of each chunk.
const (
	labeledSeriesBytes = 96
	chunkEntryBytes    = 32
)

// labeledSeries is a series of one input, with the input's external labels added.
type labeledSeries struct {
	lset   labels.Labels
	in     *input
	chunks []blockreader.Chunk
}

// labeledWalk reads the series of all inputs in the order that they have with their external labels.
//
// External labels can change the order of a block's series in only two cases. They can replace a label
// of the series. They can also move a series behind the series that it is a prefix of: {a="1"} sorts
// before {a="1",b="2"}, but not after c="3" is added to both. These displaced series are rare, so they
// are sorted in memory. All other series are streamed.
type labeledWalk struct {
	merger // provides the symbols

	current        []labels.Labels // labels of the current series of each input
	skipped        [][]uint64      // remaining displaced series of each input, as values of seriesRead
	displaced      []labeledSeries
	displacedBytes int64
}

// walkLabeled calls fn for each label set in sort order, with all series that have this label set.
func (j *run) walkLabeled(fn func(copies []labeledSeries) error) error {
	w, err := j.newLabeledWalk()
	if err != nil {
		return err
	}

	var copies []labeledSeries
	for j.ctx.Err() == nil {
		lset := w.smallest()
		if lset.IsEmpty() {
			return nil
		}
		copies = copies[:0]
		for i, in := range j.inputs {
			if !in.done && labels.Equal(w.current[i], lset) {
				copies = append(copies, labeledSeries{lset, in, slices.Clone(in.list)})
				if err := w.advance(in); err != nil {
					return err
				}
			}
		}
		for len(w.displaced) > 0 && labels.Equal(w.displaced[0].lset, lset) {
			copies, w.displaced = append(copies, w.displaced[0]), w.displaced[1:]
		}
		if err := fn(copies); err != nil {
			return err
		}
	}
	return j.ctx.Err()
}

func (j *run) newLabeledWalk() (w *labeledWalk, err error) {
	w = &labeledWalk{
		merger:  merger{inputs: j.inputs},
		current: make([]labels.Labels, len(j.inputs)),
		skipped: make([][]uint64, len(j.inputs)),
	}
	if w.symbols, err = mergeSymbols(j.inputs, j.cfg.MaxSymbolBytes); err != nil {
		return nil, err
	}
	for _, in := range j.inputs {
		if len(in.Labels) > 0 {
			if err := w.findDisplaced(j, in); err != nil {
				return nil, err
			}
		}
		if err := w.advance(in); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(w.displaced, func(a, b labeledSeries) int { return labels.Compare(a.lset, b.lset) })
	return w, nil
}

// findDisplaced collects the displaced series of an input in an extra pass over its index.
func (w *labeledWalk) findDisplaced(j *run, in *input) error {
	// A second stream reads their chunks, so that the input's own stream stays sequential.
	side := &input{Block: in.Block, number: in.number}
	if err := j.openInput(side, minWindow, minWindow); err != nil {
		return err
	}
	if err := in.advance(); err != nil {
		return err
	}

	for !in.done {
		refs, list, number := slices.Clone(in.refs), slices.Clone(in.list), in.seriesRead
		if err := in.advance(); err != nil {
			return err
		}
		displaced := len(refs) < len(in.refs) && slices.Equal(refs, in.refs[:len(refs)])
		for i := 0; i < len(refs); i += 2 {
			// The label builder also removes labels with empty values.
			displaced = displaced || in.Labels[w.symbols[refs[i]]] != "" || w.symbols[refs[i+1]] == ""
		}
		if !displaced {
			continue
		}

		s := labeledSeries{withExternal(w.labels(refs), in.Labels), side, list}
		w.displaced = append(w.displaced, s)
		w.skipped[in.number] = append(w.skipped[in.number], number)
		//nolint:gosec // the size of one label set
		w.displacedBytes += labeledSeriesBytes + int64(s.lset.ByteSize()) + chunkEntryBytes*int64(len(list))
		if limit := j.cfg.MaxSymbolBytes / 2; w.displacedBytes > limit {
			return &TooLarge{"the list of series that external labels reorder", w.displacedBytes, limit}
		}
	}
	in.rewind()
	return nil
}

// advance moves an input to its next series that is not displaced.
func (w *labeledWalk) advance(in *input) error {
	for skipped := &w.skipped[in.number]; ; *skipped = (*skipped)[1:] {
		if err := in.advance(); err != nil || in.done {
			return err
		}
		if len(*skipped) == 0 || (*skipped)[0] != in.seriesRead {
			w.current[in.number] = withExternal(w.labels(in.refs), in.Labels)
			return nil
		}
	}
}

// smallest returns the next label set, or an empty label set after the last series.
func (w *labeledWalk) smallest() (lset labels.Labels) {
	if len(w.displaced) > 0 {
		lset = w.displaced[0].lset
	}
	for i, in := range w.inputs {
		if !in.done && (lset.IsEmpty() || labels.Compare(w.current[i], lset) < 0) {
			lset = w.current[i]
		}
	}
	return lset
}
