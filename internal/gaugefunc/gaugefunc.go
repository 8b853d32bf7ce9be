// Package gaugefunc provides gauges whose value is computed by a callback during a scrape. It
// replaces the GaugeFunc of the Prometheus client library, which can deadlock if its callback takes
// a lock.
//
// The library runs the callback in the goroutine that receives metrics from all collectors. The
// deadlock is this cycle:
//   - The callback waits for an application lock, so no more metrics are received.
//   - The holder of that lock waits for a metric vector's lock, to add a label value.
//   - The vector holds its own lock while it waits to send its metrics.
//
// This package runs the callback in the collector's goroutine instead, so receiving never stops.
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
