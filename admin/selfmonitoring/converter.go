package selfmonitoring

import (
	"maps"
	"math"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/model/value"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// converter converts metric families to the series that Prometheus would produce by scraping them.
// It remembers the series of earlier scrapes in order to write staleness markers.
//
// For each scrape, the caller must call begin, then add for each family, then end. After the
// request is stored, it must call dropStale.
type converter struct {
	target []byte // the encoded job and instance labels, which all series have
	// lastSeen maps the encoded labels of each series to the timestamp of its last sample.
	lastSeen map[string]*int64

	r       *remotewrite.Request
	at      int64 // scrape timestamp in milliseconds since the Unix epoch
	samples int   // number of samples added since begin
	err     error // first error since begin

	buffer []byte
}

func newConverter(job, instance string) *converter {
	target := remotewrite.AppendLabel(nil, model.JobLabel, job)
	return &converter{
		target: remotewrite.AppendLabel(target, model.InstanceLabel, instance), lastSeen: map[string]*int64{},
	}
}

func (s *converter) begin(r *remotewrite.Request, at int64) {
	s.r, s.at, s.samples, s.err = r, at, 0, nil
}

// add appends the samples and metadata of a metric family to the write request that is being built.
// For histograms, it adds only the classic buckets, sum and count.
func (s *converter) add(f *dto.MetricFamily) {
	name := f.GetName()
	s.addMetadata(f)
	for _, m := range f.GetMetric() {
		switch f.GetType() {
		case dto.MetricType_COUNTER:
			s.sample(name, m, m.GetCounter().GetValue())
		case dto.MetricType_GAUGE:
			s.sample(name, m, m.GetGauge().GetValue())
		case dto.MetricType_SUMMARY:
			summary := m.GetSummary()
			for _, q := range summary.GetQuantile() {
				s.sample(name, m, q.GetValue(), model.QuantileLabel, labels.FormatOpenMetricsFloat(q.GetQuantile()))
			}
			s.sumAndCount(name, m, summary.GetSampleSum(), summary.GetSampleCount())
		case dto.MetricType_HISTOGRAM, dto.MetricType_GAUGE_HISTOGRAM:
			s.histogram(name, m)
		default:
			s.sample(name, m, m.GetUntyped().GetValue())
		}
	}
}

func (s *converter) histogram(name string, m *dto.Metric) {
	h, last := m.GetHistogram(), 0.0
	bucket := func(bound float64, count uint64) {
		s.sample(name+"_bucket", m, float64(count), model.BucketLabel, labels.FormatOpenMetricsFloat(bound))
		last = bound
	}
	for _, b := range h.GetBucket() {
		bucket(b.GetUpperBound(), b.GetCumulativeCount())
	}
	if !math.IsInf(last, 1) { // The client library omits the +Inf bucket.
		bucket(math.Inf(1), h.GetSampleCount())
	}
	s.sumAndCount(name, m, h.GetSampleSum(), h.GetSampleCount())
}

func (s *converter) sumAndCount(name string, m *dto.Metric, sum float64, count uint64) {
	s.sample(name+"_sum", m, sum)
	s.sample(name+"_count", m, float64(count))
}

// sample adds one sample with the value v. Its series has the given metric name, the labels of m,
// and the labels in extra, which holds alternating names and values.
func (s *converter) sample(name string, m *dto.Metric, v float64, extra ...string) {
	b := remotewrite.AppendLabel(s.buffer[:0], model.MetricNameLabel, name)
	for _, l := range m.GetLabel() {
		b = remotewrite.AppendLabel(b, l.GetName(), l.GetValue())
	}
	for i := 0; i < len(extra); i += 2 {
		b = remotewrite.AppendLabel(b, extra[i], extra[i+1])
	}
	b = append(b, s.target...)
	s.buffer = b

	if last := s.lastSeen[string(b)]; last != nil {
		*last = s.at
	} else {
		s.lastSeen[string(b)] = new(s.at)
	}
	s.samples++
	write(s, b, v)
}

// end finishes a scrape of the process's own metrics. It adds a staleness marker for each
// previously seen series that is missing from this scrape. It returns the first error that occurred
// during the scrape.
func (s *converter) end() error {
	for lset, last := range s.lastSeen {
		if *last != s.at {
			write(s, lset, math.Float64frombits(value.StaleNaN))
		}
	}
	return s.err
}

func (s *converter) dropStale() {
	maps.DeleteFunc(s.lastSeen, func(_ string, last *int64) bool { return *last != s.at })
}

// write appends a series with the single sample v to the write request that s is building. Any
// error is stored in s.err.
func write[T string | []byte](s *converter, lset T, v float64) {
	if s.err != nil {
		return
	}
	span, err := remotewrite.CopyToBuf(s.r, lset)
	if err == nil {
		err = s.r.AddFloat(ingesterapi.Float{T: s.at, V: v})
	}
	if err == nil {
		err = s.r.EndSeries(span)
	}
	s.err = err
}

// types maps the metric types of the client library to those of Prometheus.
var types = map[dto.MetricType]model.MetricType{
	dto.MetricType_COUNTER: model.MetricTypeCounter, dto.MetricType_GAUGE: model.MetricTypeGauge,
	dto.MetricType_HISTOGRAM: model.MetricTypeHistogram, dto.MetricType_GAUGE_HISTOGRAM: model.MetricTypeGaugeHistogram,
	dto.MetricType_SUMMARY: model.MetricTypeSummary,
}

func (s *converter) addMetadata(f *dto.MetricFamily) {
	if s.err == nil {
		m := metadata.Metadata{Type: types[f.GetType()], Help: f.GetHelp(), Unit: f.GetUnit()}
		s.err = s.r.AddFamily(f.GetName(), m)
	}
}
