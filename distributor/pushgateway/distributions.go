package pushgateway

import (
	"math"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/ingest/exposition"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// distribution records which series a push has for one classic histogram or summary.
type distribution struct {
	family string
	labels labels.Labels // without the name, and without the bucket or quantile
	count  float64

	lacksSum, lacksCount, lacksInf bool
}

// distributions completes the histograms and summaries of a push, as the Pushgateway does. Without
// the bucket +Inf, histogram_quantile would return NaN. The key is the family and the encoded labels.
type distributions map[[2]string]*distribution

// observe records a sample, and charges the memory to r.
func (ds distributions) observe(s *exposition.Sample, r *remotewrite.Request) error {
	bound := model.BucketLabel
	switch {
	case s.Type == model.MetricTypeSummary:
		bound = model.QuantileLabel
	case s.Type != model.MetricTypeHistogram, s.H != nil, s.FH != nil:
		return nil
	}

	key := [2]string{s.Family, string(s.Labels.BytesWithoutLabels(nil, labels.MetricName, bound))}
	d := ds[key]
	if d == nil {
		if err := r.Charge(seriesBytes + 2*int(s.Labels.ByteSize())); err != nil {
			return err
		}
		d = &distribution{
			family: s.Family, labels: labels.NewBuilder(s.Labels).Del(labels.MetricName, bound).Labels(),
			lacksSum: true, lacksCount: true, lacksInf: s.Type == model.MetricTypeHistogram,
		}
		ds[key] = d
	}

	switch strings.TrimPrefix(nameOf(s.Sample), s.Family) {
	case "_sum":
		d.lacksSum = false
	case "_count":
		d.lacksCount, d.count = false, s.V
	case "_bucket":
		if le, err := strconv.ParseFloat(s.Labels.Get(bound), 64); err == nil && math.IsInf(le, 1) {
			d.lacksInf = false
		}
	}
	return nil
}

// complete calls add for each missing series.
func (ds distributions) complete(add func(*exposition.Sample) error) error {
	for _, d := range ds {
		for suffix, lacks := range map[string]bool{"_sum": d.lacksSum, "_count": d.lacksCount, "_bucket": d.lacksInf} {
			if !lacks {
				continue
			}
			s := exposition.Sample{Family: d.family}
			b := labels.NewBuilder(d.labels).Set(labels.MetricName, d.family+suffix)
			if suffix == "_bucket" {
				b.Set(model.BucketLabel, "+Inf")
				s.V = d.count
			}
			s.Labels = b.Labels()
			if err := add(&s); err != nil {
				return err
			}
		}
	}
	return nil
}
