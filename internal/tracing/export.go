package tracing

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	sdk "go.opentelemetry.io/otel/sdk/trace"
)

const (
	// exportTimeout bounds one export, including its retries. It is long enough for a collector to
	// restart.
	exportTimeout   = 10 * time.Second
	minRetryBackoff = 500 * time.Millisecond
	maxRetryBackoff = 2 * time.Second
	// stopTimeout bounds the export of the remaining spans at shutdown, so that a slow collector
	// does not delay a restart.
	stopTimeout = 2 * time.Second
	// logPeriod is the minimum time between two log messages about failed exports.
	logPeriod = time.Minute
	// maxQueuedSpans limits the number of spans, about 1 KB each, that wait for export. It covers a
	// few seconds of collector outage.
	maxQueuedSpans = 4096
	// batchWait is the maximum time for which spans are collected into one export batch.
	batchWait = time.Second
)

// Values of the reason label of duramen_tracing_dropped_spans_total.
const (
	droppedQueueFull = "queue_full"
	droppedExport    = "export_failed"
	droppedAtStop    = "stopped"
)

type metrics struct {
	exported prometheus.Counter
	dropped  *prometheus.CounterVec
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	m := &metrics{
		exported: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_tracing_exported_spans_total",
			Help: "Total number of spans that the trace collector accepted. Only sampled requests produce spans.",
		}),
		dropped: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_tracing_dropped_spans_total",
			Help: "Total number of spans dropped, by reason: queue_full (the collector is slow or too many requests " +
				"are sampled), export_failed (the collector is unreachable or rejected the spans) or stopped (the " +
				"exporter was not running).",
		}, []string{"reason"}),
	}
	for _, reason := range []string{droppedQueueFull, droppedExport, droppedAtStop} {
		m.dropped.WithLabelValues(reason)
	}
	return m
}

// queue passes finished spans to the batch processor of the OpenTelemetry SDK. It enforces the
// queue limit itself in order to count dropped spans, because the processor drops them silently.
type queue struct {
	metrics *metrics
	batches atomic.Pointer[sdk.SpanProcessor] // nil while the exporter is not running
	waiting atomic.Int64
}

func (*queue) OnStart(context.Context, sdk.ReadWriteSpan) {}

// OnEnd implements sdk.SpanProcessor. It never blocks.
func (q *queue) OnEnd(s sdk.ReadOnlySpan) {
	switch batches := q.batches.Load(); {
	case batches == nil:
		q.metrics.dropped.WithLabelValues(droppedAtStop).Inc()
	case q.waiting.Add(1) > maxQueuedSpans:
		q.waiting.Add(-1)
		q.metrics.dropped.WithLabelValues(droppedQueueFull).Inc()
	default:
		(*batches).OnEnd(s)
	}
}

// Shutdown implements sdk.SpanProcessor. It does nothing, because exporter.stopping shuts down the
// batch processor.
func (*queue) Shutdown(context.Context) error   { return nil }
func (*queue) ForceFlush(context.Context) error { return nil }

// exporter sends batches of spans to the collector while the Provider's service is running.
type exporter struct {
	*Provider

	otlp      *otlptrace.Exporter
	exportCtx context.Context //nolint:containedctx // Unlike the SDK's context, it is canceled after stopTimeout.
	cancel    context.CancelFunc
}

// starting loads the CA certificates and starts exporting trace spans in batches. It does not wait
// for a connection to the OpenTelemetry collector.
func (e *exporter) starting(ctx context.Context) error {
	options, err := e.cfg.options()
	if err != nil {
		return err
	}
	if e.otlp, err = otlptracegrpc.New(ctx, options...); err != nil {
		return fmt.Errorf("tracing.otlp_endpoint %s: %w", e.cfg.OTLPEndpoint, err)
	}

	e.exportCtx, e.cancel = context.WithCancel(context.WithoutCancel(ctx))
	batches := sdk.NewBatchSpanProcessor(e, sdk.WithMaxQueueSize(maxQueuedSpans), sdk.WithBatchTimeout(batchWait))
	e.queue.batches.Store(&batches)
	e.log.Info("tracing enabled", "endpoint", e.cfg.OTLPEndpoint, "sample_ratio", e.cfg.SampleRatio)
	return nil
}

// ExportSpans implements sdk.SpanExporter. It counts failures and logs them at most once per
// minute. It always returns nil, because the SDK would pass an error to its global error handler.
func (e *exporter) ExportSpans(_ context.Context, batch []sdk.ReadOnlySpan) error {
	defer e.queue.waiting.Add(-int64(len(batch)))
	if e.exportCtx.Err() != nil {
		e.metrics.dropped.WithLabelValues(droppedAtStop).Add(float64(len(batch)))
		return nil
	}

	err := e.otlp.ExportSpans(e.exportCtx, batch)
	if err == nil {
		e.metrics.exported.Add(float64(len(batch)))
		return nil
	}

	e.metrics.dropped.WithLabelValues(droppedExport).Add(float64(len(batch)))
	e.failureLog.Do(func() {
		e.log.Warn("span export failed", "endpoint", e.cfg.OTLPEndpoint, "spans", len(batch), "err", err)
	})
	return nil
}

// stopping exports the queued spans, for at most stopTimeout, and closes the connection to the
// collector.
func (e *exporter) stopping(error) error {
	batches := e.queue.batches.Swap(nil)
	if batches == nil {
		return nil
	}

	defer time.AfterFunc(stopTimeout, e.cancel).Stop()
	defer e.cancel()
	err := (*batches).Shutdown(context.Background())
	// Spans that ended during the processor's shutdown.
	e.metrics.dropped.WithLabelValues(droppedAtStop).Add(float64(e.queue.waiting.Swap(0)))
	if err != nil {
		e.log.Warn("failed to close connection to trace collector", "err", err)
	}
	return nil
}

// Shutdown implements sdk.SpanExporter. The batch processor calls it after it has exported the last
// batch.
func (e *exporter) Shutdown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if err := e.otlp.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}
