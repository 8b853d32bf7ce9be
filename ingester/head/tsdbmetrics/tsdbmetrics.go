// Package tsdbmetrics reads the metrics of one Prometheus TSDB from within the process. The TSDB
// reports some events only through its metrics: samples that a commit dropped, failed writes to the
// out-of-order WAL, and WAL repairs. The ingester must detect these events to avoid silent data loss.
package tsdbmetrics

import (
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Metrics reads the metrics of one open TSDB. They reveal results that Commit does not return, such
// as the number of stored samples and failed writes to the WBL, the log for out-of-order samples.
//
// Except for HeadChunks, the methods are not safe for concurrent use. The ingester calls them while
// it holds the tenant's append lock.
type Metrics struct {
	// Registry is the registry that the TSDB was opened with.
	Registry *prometheus.Registry

	floats, histograms prometheus.Metric
	wblFailed          prometheus.Metric // nil until the WBL exists
	oldExemplars       prometheus.Metric // exemplars that Commit dropped as out of order
	headChunks         prometheus.Metric
	buf                dto.Metric // reused to avoid allocations in each push
}

// New returns a reader for the metrics of one TSDB. reg must be the registry that the TSDB was
// opened with. The ingester relies on these metrics to detect data loss, so New fails if this
// version of Prometheus lacks one of them.
func New(reg *prometheus.Registry) (*Metrics, error) {
	samples := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "prometheus_tsdb_head_samples_appended_total", Help: "Total number of appended samples.",
	}, []string{"type"})
	c, err := findCollector(reg, samples)
	if err != nil {
		return nil, err
	}
	samples, ok := c.(*prometheus.CounterVec)
	if !ok {
		return nil, fmt.Errorf("the TSDB metric that counts appended samples has unexpected type %T", c)
	}

	m := &Metrics{
		Registry: reg, floats: samples.WithLabelValues("float"), histograms: samples.WithLabelValues("histogram"),
	}
	var exemplarsErr, chunksErr error
	m.oldExemplars, exemplarsErr = Find(reg, prometheus.NewCounter(prometheus.CounterOpts{
		Name: "prometheus_tsdb_exemplar_out_of_order_exemplars_total",
		Help: "Total number of out of order exemplar ingestion failed attempts.",
	}))
	m.headChunks, chunksErr = Find(reg, prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "prometheus_tsdb_head_chunks", Help: "Total number of chunks in the head block.",
	}))
	return m, errors.Join(exemplarsErr, chunksErr, m.FindWBL(false))
}

// FindWBL looks up the TSDB's counter of failed writes to the WBL (the WAL for out-of-order
// samples). The counter exists only once out-of-order ingestion has been enabled. A missing counter
// is an error only if the required argument is true.
func (m *Metrics) FindWBL(required bool) error {
	if m.wblFailed != nil {
		return nil
	}

	// The name and the help text must equal Prometheus' own.
	c, err := Find(m.Registry, prometheus.NewCounter(prometheus.CounterOpts{
		Name: "prometheus_tsdb_out_of_order_wbl_writes_failed_total",
		Help: "Total number of write log writes that failed.",
	}))
	if errors.Is(err, errNoSuchMetric) && !required {
		return nil
	}
	m.wblFailed = c
	return err
}

// Appended returns the number of samples that commits have stored since the TSDB was opened.
func (m *Metrics) Appended() int64 {
	return Value(m.floats, &m.buf) + Value(m.histograms, &m.buf)
}

// DroppedExemplars returns the number of exemplars that commits have dropped since the TSDB was
// opened, because their series had newer exemplars.
func (m *Metrics) DroppedExemplars() int64 { return Value(m.oldExemplars, &m.buf) }

// WBLFailures returns the number of failed writes to the out-of-order WAL.
func (m *Metrics) WBLFailures() int64 {
	if m.wblFailed == nil {
		return 0
	}
	return Value(m.wblFailed, &m.buf)
}

// HeadChunks returns the number of chunks in the head. It is safe for concurrent use.
func (m *Metrics) HeadChunks() int64 { return Value(m.headChunks, &dto.Metric{}) }

// Value returns the value of a counter or a gauge, or -1 if the metric cannot be read. It
// overwrites buf.
func Value(m prometheus.Metric, buf *dto.Metric) int64 {
	buf.Reset()
	if err := m.Write(buf); err != nil {
		return -1 // No count is negative, so the caller sees a mismatch and takes its slow path.
	}
	return int64(buf.GetCounter().GetValue() + buf.GetGauge().GetValue())
}

var errNoSuchMetric = errors.New("metric is not registered by the Prometheus TSDB")

// findCollector returns the collector in reg that has the same descriptor as probe. It relies on
// the registry returning the existing collector for a duplicate registration. That avoids a Gather
// of the whole registry for each read.
func findCollector(reg *prometheus.Registry, probe prometheus.Collector) (prometheus.Collector, error) {
	err := reg.Register(probe)
	if are, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
		return are.ExistingCollector, nil
	}
	if err != nil {
		return nil, fmt.Errorf("failed to look up a TSDB metric in the Prometheus registry: %w", err)
	}
	reg.Unregister(probe)
	return nil, errNoSuchMetric
}

// Find looks up a metric that other code has registered in reg. The caller identifies the metric by
// passing a collector, probe, with the same name and help text.
func Find(reg *prometheus.Registry, probe prometheus.Collector) (prometheus.Metric, error) {
	c, err := findCollector(reg, probe)
	if err != nil {
		return nil, err
	}
	ch := make(chan prometheus.Metric, 1)
	c.Collect(ch)
	return <-ch, nil
}
