package eval

import (
	"cmp"
	"math"
	"slices"
	"strconv"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/eval/array"
)

// histogramCost is the work for one native histogram, measured in floats.
const histogramCost = 256

// histogramStatistic returns the operator for histogram_count, histogram_sum or histogram_avg.
func histogramStatistic(function string) operator {
	return func(e *evaluation, in []*array.Matrix) (*array.Matrix, error) {
		err := e.reduceHistograms(in[0], 1, func(h *histogram.FloatHistogram) float64 {
			switch function {
			case "histogram_count":
				return h.Count
			case "histogram_sum":
				return h.Sum
			}
			return h.Sum / h.Count
		})
		if err != nil {
			return nil, err
		}
		// Unlike other functions, these keep the type and the unit.
		return e.relabel(in[0], 0, func(lset labels.Labels) labels.Labels {
			return lset.DropReserved(func(name string) bool { return name == labels.MetricName })
		})
	}
}

// reduceHistograms replaces each native histogram in m with the result of reduce, and removes all
// other values. cost is the work of one call, measured in floats.
func (e *evaluation) reduceHistograms(m *array.Matrix, cost int, reduce func(*histogram.FloatHistogram) float64) error {
	for i, row := range m.Rows {
		if err := e.pace(cost * len(row.Histograms)); err != nil {
			return err
		}
		for step, h := range row.Histograms {
			if row.Values[step] = array.NoValue(); h != nil {
				row.Values[step] = reduce(h)
			}
		}
		m.Rows[i].Values, m.Rows[i].Histograms = row.Values[:len(row.Histograms)], nil
	}
	m.RemoveEmpty()
	return nil
}

// histogramQuantile returns the operator for histogram_quantile with a constant q from 0 to 1.
func histogramQuantile(call *parser.Call, q float64) operator {
	return func(e *evaluation, in []*array.Matrix) (m *array.Matrix, err error) {
		m = in[0]
		x := quantiles{q: q, position: call.Args[1].PositionRange()}
		if m.HasHistograms() {
			err = x.native(e, m)
		} else {
			err = x.classic(e, m)
		}
		if err != nil {
			return nil, err
		}

		m.Warnings.Merge(x.annotations)
		return e.dropNames(m)
	}
}

// quantiles holds the state of one evaluation of histogram_quantile.
type quantiles struct {
	q           float64
	position    posrange.PositionRange // of the operand
	annotations annotations.Annotations
}

// native replaces the native histograms in m with their quantiles.
func (x *quantiles) native(e *evaluation, m *array.Matrix) error {
	if slices.ContainsFunc(m.Rows, func(r array.Row) bool { return slices.ContainsFunc(r.Values, array.IsValue) }) {
		return unsupportedError("classic and native histograms")
	}
	known := bucketBounds{}
	return e.reduceHistograms(m, histogramCost, func(h *histogram.FloatHistogram) float64 {
		if quantile, ok := known.quantile(x.q, h); ok {
			return quantile
		}
		quantile, added := promql.HistogramQuantile(x.q, h, "", x.position)
		x.annotations.Merge(added)
		return quantile
	})
}

// bucket is one series of a classic histogram.
type bucket struct {
	upperBound float64
	counts     []float64
}

// classic replaces the bucket series in m with one row of quantiles per histogram.
func (x *quantiles) classic(e *evaluation, m *array.Matrix) error {
	var (
		histograms [][]bucket
		result     []array.Row
		indexes    = map[string]int{}
		key        []byte
	)
	for _, row := range m.Rows {
		if err := e.pace(0); err != nil {
			return err
		}
		upperBound, err := strconv.ParseFloat(row.Labels.Get(labels.BucketLabel), 64)
		if err != nil || math.IsNaN(upperBound) {
			return unsupportedError("invalid le label")
		}
		key = row.Labels.BytesWithoutLabels(key, labels.BucketLabel)
		index, ok := indexes[string(key)]
		if !ok {
			if err := e.arena.Spend(indexEntryBytes + 2*int64(len(key))); err != nil {
				return err
			}
			index = len(histograms)
			indexes[string(key)], histograms = index, append(histograms, nil)
			lset := labels.NewBuilder(row.Labels).Del(labels.BucketLabel).Labels()
			result = append(result, array.Row{Labels: lset, Values: row.Values})
		}
		histograms[index] = append(histograms[index], bucket{upperBound, row.Values})
	}

	m.Rows = result
	for i, buckets := range histograms {
		if err := x.fill(e, result[i].Values, presort(buckets), m.Grid); err != nil {
			return err
		}
	}
	return nil
}

// presort sorts buckets by their upper bound, so that the sort in promql.BucketQuantile has no work.
// If two bounds are equal, such as 1 and 1.0, it keeps the order. The counts of these buckets are
// added in the order that Prometheus' own sort produces.
func presort(buckets []bucket) []bucket {
	sorted := slices.Clone(buckets)
	slices.SortFunc(sorted, func(a, b bucket) int { return cmp.Compare(a.upperBound, b.upperBound) })
	for i := 1; i < len(sorted); i++ {
		if sorted[i-1].upperBound == sorted[i].upperBound {
			return buckets
		}
	}
	return sorted
}

// narrow removes the buckets that cannot affect the quantile q. That saves promql.BucketQuantile most
// of its work. The result depends only on the bucket that contains the quantile, its predecessor and
// the last bucket, unless BucketQuantile has to sort, merge or correct buckets. In that case, narrow
// returns all of them.
func narrow(q float64, buckets promql.Buckets) promql.Buckets {
	// Prometheus corrects counts that differ by less than 1e-12 of their sum. These margins are larger.
	const relativeMargin, absoluteMargin = 1e-9, 1e-300
	last := len(buckets) - 1
	if last < 3 || !(buckets[0].Count >= 0) {
		return buckets
	}

	rank, below := q*buckets[last].Count, 0
	for i, b := range buckets[:last] {
		next := buckets[i+1]
		grows := next.Count == b.Count || next.Count > b.Count*(1+relativeMargin)+absoluteMargin
		if !grows || next.UpperBound <= b.UpperBound || next.Count > math.MaxFloat64/2 {
			return buckets
		}
		if b.Count < rank {
			below = i + 1
		}
	}
	kept := buckets[max(below-1, 0) : below+1]
	if below == last {
		return kept
	}
	return append(kept, buckets[last])
}

// fill stores the quantiles of one classic histogram in dst, which must be the row of one bucket.
func (x *quantiles) fill(e *evaluation, dst []float64, buckets []bucket, g array.Grid) error {
	counts, previous := make(promql.Buckets, 0, len(buckets)), make([]uint64, len(buckets))
	forced := true
	for step := range dst {
		if err := e.pace(len(buckets)); err != nil {
			return err
		}
		unchanged := !forced
		counts = counts[:0]
		for i := range buckets {
			f := buckets[i].counts[step]
			unchanged, previous[i] = unchanged && previous[i] == math.Float64bits(f), math.Float64bits(f)
			if array.IsValue(f) {
				counts = append(counts, promql.Bucket{UpperBound: buckets[i].upperBound, Count: f})
			}
		}
		if len(counts) == 0 {
			continue
		}
		if unchanged { // Histograms without new observations are common.
			dst[step] = dst[step-1]
			continue
		}

		var minBucket, maxBucket, maxDiff float64
		dst[step], forced, _, minBucket, maxBucket, maxDiff = promql.BucketQuantile(x.q, narrow(x.q, counts))
		if forced {
			x.annotations.Add(annotations.NewHistogramQuantileForcedMonotonicityInfo(
				"", x.position, g.At(step), minBucket, maxBucket, maxDiff))
		}
	}
	return nil
}
