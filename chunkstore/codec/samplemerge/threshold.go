package samplemerge

import (
	"math"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/errkind"
)

// RejectNaNThresholds makes the iterators of a SampleSet panic with an error if they read a histogram whose zero
// threshold is NaN. Only the Prometheus engine may read the result, because it returns such a panic as the error
// of the query. Iterator.Err would not work: the engine does not call it after the last sample that it needs.
//
// Adding such a histogram to another one is an endless loop, which ignores the timeout of the query. Distributors
// reject these histograms, but blocks from other systems and from earlier releases can contain them.
//
// The iterators are not wrapped, so reading a float costs nothing extra.
func RejectNaNThresholds(set storage.SeriesSet) storage.SeriesSet { return thresholdSet{set} }

type thresholdSet struct{ storage.SeriesSet }

func (s thresholdSet) At() storage.Series { return thresholdSeries{s.SeriesSet.At()} }

type thresholdSeries struct{ storage.Series }

func (s thresholdSeries) Iterator(reuse chunkenc.Iterator) chunkenc.Iterator {
	it := s.Series.Iterator(reuse)
	if runs, ok := it.(*runIterator); ok {
		runs.checked = s.Series
	}
	return it
}

// checkThreshold implements RejectNaNThresholds for the histogram at the timestamp t.
func (it *runIterator) checkThreshold(t int64, threshold float64) {
	if math.IsNaN(threshold) && it.checked != nil {
		panic(errkind.New(errkind.Unprocessable,
			"series %s has a native histogram with a zero threshold of NaN at timestamp %d ms; "+
				"exclude the series from the query, or delete the sample", it.checked.Labels(), t))
	}
}
