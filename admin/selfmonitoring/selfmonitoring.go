// Package selfmonitoring implements self-monitoring. On a single node, it gathers the metrics of the
// local process, converts them to the series that a Prometheus scrape would produce, and writes
// them to a dedicated tenant through the distributor. Its failures do not stop the process.
//
// New creates the service that writes the metrics. Recent keeps a short history in memory for the
// built-in alerts, and Cluster combines the histories of all members.
// CommitGate keeps a stalled write path from blocking these alerts.
package selfmonitoring

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	dto "github.com/prometheus/client_model/go"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
)

// Tenant is the ID of the tenant that stores the self-monitoring metrics. It is also the value of
// their job label.
const Tenant = tenant.System

const (
	// interval is the time between scrapes, and equals the most common Prometheus scrape interval.
	// Sample timestamps are aligned to multiples of it.
	interval = 15 * time.Second
	// tolerance is how far a scrape may deviate from its scheduled time and still use that time as
	// its timestamp.
	tolerance = interval / 10
	// endTimeout limits how long the final write of staleness markers can delay a graceful
	// shutdown.
	endTimeout = 5 * time.Second
)

// writer periodically gathers the process's metrics and writes them through the distributor.
type writer struct {
	gatherer    prometheus.Gatherer
	distributor *distributor.Distributor
	instance    func() string
	log         *slog.Logger
	failures    prometheus.Counter

	series  *converter
	failing bool // true if the last scrape failed; suppresses repeated log messages
}

// New returns a service that collects this process's metrics from gatherer and writes them to the
// distributor, at startup and then every 15 seconds. The service writes staleness markers when it
// stops, so it must be stopped before the write path.
//
// The instance function returns the value of the "instance" label. It is called once, at startup.
func New(
	gatherer prometheus.Gatherer, d *distributor.Distributor, instance func() string, log *slog.Logger,
	reg prometheus.Registerer,
) *service.Service {
	w := &writer{gatherer: gatherer, distributor: d, instance: instance, log: log}
	w.failures = promauto.With(reg).NewCounter(prometheus.CounterOpts{
		Name: "duramen_self_monitoring_failures_total",
		Help: "Total number of self-monitoring scrapes that could not be gathered or written completely.",
	})
	return service.NewService("own metrics", service.Phases{Running: w.running})
}

func (w *writer) running(ctx context.Context) error {
	w.series = newConverter(Tenant, w.instance())
	for at := time.Now(); ; { // The first scrape runs immediately, so that data is available right after startup.
		w.scrape(ctx, at)
		// The added quarter interval prevents a repeated timestamp if the clock was set back
		// slightly during the previous wait.
		next := time.Now().Add(interval / 4).Truncate(interval).Add(interval)
		select {
		case <-ctx.Done():
			w.markAllStale(context.WithoutCancel(ctx), at)
			return nil
		case <-time.After(time.Until(next)):
		}
		if at = next; time.Since(next).Abs() > tolerance { // The machine was suspended, or its clock was changed.
			at = time.Now()
		}
	}
}

// scrape gathers this process's own metrics and stores them as samples with the given timestamp. If
// several scrapes in a row fail, only the first failure is logged.
func (w *writer) scrape(ctx context.Context, at time.Time) {
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()

	begin := time.Now()
	families, err := w.gatherer.Gather() // Partial results are valid even if there is an error.
	took := time.Since(begin)
	err = errors.Join(err, w.write(ctx, at, func() {
		for _, f := range families {
			w.series.add(f)
		}
		scraped := w.series.samples
		w.series.add(gauge("up", "1 while the process is running.", 1))
		w.series.add(gauge("scrape_duration_seconds",
			"Time in seconds that it took to gather the metrics.", took.Seconds()))
		w.series.add(gauge("scrape_samples_scraped", "Number of samples gathered.", float64(scraped)))
	}))

	switch {
	case errors.Is(ctx.Err(), context.Canceled): // The service is stopping.
	case err == nil && w.failing:
		w.log.Info("self-monitoring writes recovered")
		w.failing = false
	case err != nil:
		w.failures.Inc()
		if !w.failing {
			w.log.Warn("self-monitoring write failed; further failures are not logged until it recovers", "err", err)
		}
		w.failing = true
	}
}

// markAllStale writes a staleness marker for every series, so that queries do not return the last
// samples for another five minutes. last is the timestamp of the last scrape.
func (w *writer) markAllStale(ctx context.Context, last time.Time) {
	ctx, cancel := context.WithTimeout(ctx, endTimeout)
	defer cancel()
	at := time.Now()
	if at.UnixMilli() <= last.UnixMilli() {
		at = last.Add(time.Millisecond)
	}
	if err := w.write(ctx, at, func() {}); err != nil {
		w.log.Debug("writing self-monitoring staleness markers failed", "err", err)
	}
}

// write stores this process's own metrics by sending one write request to the distributor. It calls
// the "add" function to fill the request with samples. Series that were written earlier and are now
// absent get staleness markers.
func (w *writer) write(ctx context.Context, at time.Time, add func()) error {
	result, err := w.distributor.Write(ctx, Tenant, "self_monitoring", func(r *remotewrite.Request) error {
		w.series.begin(r, at.UnixMilli())
		add()
		return w.series.end()
	})
	if err != nil {
		return fmt.Errorf("write metrics: %w", err)
	}
	w.series.dropStale()
	if rejected := result.Explain(); rejected != "" {
		return errors.New(rejected)
	}
	return nil
}

func gauge(name, help string, value float64) *dto.MetricFamily {
	return &dto.MetricFamily{
		Name:   &name,
		Help:   &help,
		Type:   dto.MetricType_GAUGE.Enum(),
		Metric: []*dto.Metric{{Gauge: &dto.Gauge{Value: &value}}},
	}
}
