// Package gaugefunc provides gauges whose value is computed during a scrape. It replaces the
// GaugeFunc of the Prometheus client library, which can deadlock if its function takes a lock.
//
// During a scrape, collectors send their metrics over a bounded channel to one goroutine, and a
// metric vector holds its read lock while it sends. The library calls the function of a GaugeFunc
// in the receiving goroutine. If the function waits for a lock whose holder adds a label value to
// the vector, none of the three can proceed. The gauges of this package call their function in the
// collector's goroutine, so the channel is always drained.
package gaugefunc

import "github.com/prometheus/client_golang/prometheus"

type gauge struct {
	desc  *prometheus.Desc
	value func() float64
}

// Register adds a gauge to reg, which may be nil, and returns the gauge. Like promauto, it panics if
// the name is invalid or already registered. value must be safe for concurrent use, and may take locks.
func Register(reg prometheus.Registerer, opts prometheus.GaugeOpts, value func() float64) prometheus.Collector {
	name := prometheus.BuildFQName(opts.Namespace, opts.Subsystem, opts.Name)
	g := &gauge{desc: prometheus.NewDesc(name, opts.Help, nil, opts.ConstLabels), value: value}
	if reg != nil {
		reg.MustRegister(g)
	}
	return g
}

// Describe implements prometheus.Collector.
func (g *gauge) Describe(ch chan<- *prometheus.Desc) { ch <- g.desc }

// Collect implements prometheus.Collector.
func (g *gauge) Collect(ch chan<- prometheus.Metric) {
	ch <- prometheus.MustNewConstMetric(g.desc, prometheus.GaugeValue, g.value())
}
