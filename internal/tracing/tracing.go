// Package tracing traces a fraction of requests and exports the spans to an OpenTelemetry collector
// via OTLP. Provider.Request and Provider.Task start a trace and store it in a context. Start adds
// a span to the trace in a context. Requests never wait for the collector. The package does not
// modify OpenTelemetry's global state.
package tracing

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/service"
)

// Identity identifies the process that produces the spans.
type Identity struct {
	// Version is the version of the binary. Instance distinguishes the processes of one service.
	Version, Instance string
}

// Provider starts traces. A nil Provider, or a Provider without an endpoint, starts no traces. It
// is safe for concurrent use.
type Provider struct {
	cfg        Config
	log        *slog.Logger
	failureLog rate.Sometimes
	metrics    *metrics
	queue      *queue
	tracer     trace.Tracer // nil if tracing is disabled
}

// New validates cfg and returns a Provider. It starts no goroutines. Spans are dropped unless the
// service returned by Provider.Service is running.
//
// The environment variables OTEL_RESOURCE_ATTRIBUTES and OTEL_SERVICE_NAME add or override resource
// attributes.
func New(
	cfg Config, id Identity, log *slog.Logger, reg prometheus.Registerer,
) (*Provider, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p := &Provider{cfg: cfg, log: log, failureLog: rate.Sometimes{Interval: logPeriod}, metrics: newMetrics(reg)}
	if cfg.OTLPEndpoint == "" {
		return p, nil
	}

	process, err := resource.New(context.Background(),
		resource.WithTelemetrySDK(),
		resource.WithHost(),
		resource.WithAttributes(
			attribute.String("service.name", cfg.ServiceName),
			attribute.String("service.version", id.Version),
			attribute.String("service.instance.id", id.Instance),
		),
		resource.WithFromEnv(),
	)
	if err != nil {
		return nil, fmt.Errorf("failed to build trace resource attributes: %w", err)
	}

	p.queue = &queue{metrics: p.metrics}
	p.tracer = sdk.NewTracerProvider(
		sdk.WithResource(process),
		sdk.WithSampler(sdk.AlwaysSample()), // Provider.Request makes the sampling decision
		sdk.WithSpanProcessor(p.queue),
	).Tracer("github.com/duramendb/duramen")
	return p, nil
}

// Enabled reports whether tracing is enabled.
func (p *Provider) Enabled() bool { return p != nil && p.tracer != nil }

// Request starts the trace of an HTTP request. If the request has a valid traceparent header,
// Request continues that trace and follows the caller's sampling decision. It returns the zero Span
// if the request is not sampled.
func (p *Provider) Request(ctx context.Context, header http.Header, name string) (context.Context, Span) {
	if !p.Enabled() {
		return ctx, Span{}
	}

	sampled := false
	if header.Get("Traceparent") != "" { // the canonical spelling avoids an allocation
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.HeaderCarrier(header))
	}
	if caller := trace.SpanContextFromContext(ctx); caller.IsValid() {
		sampled = caller.IsSampled()
	} else {
		sampled = rand.Float64() < p.cfg.SampleRatio //nolint:gosec // Sampling is not security-sensitive.
	}
	if !sampled {
		return ctx, Span{}
	}

	return p.root(ctx, name, trace.SpanKindServer)
}

// Continue starts a span in a trace that another process began, as a child of the Parent that the
// process sent. It returns the zero Span if parent is zero or if tracing is disabled in this
// process.
func (p *Provider) Continue(ctx context.Context, parent Parent, name string) (context.Context, Span) {
	if parent == (Parent{}) || !p.Enabled() {
		return ctx, Span{}
	}
	c := trace.SpanContextConfig{TraceFlags: trace.FlagsSampled, Remote: true}
	copy(c.SpanID[:], parent[copy(c.TraceID[:], parent[:]):])
	return p.root(trace.ContextWithRemoteSpanContext(ctx, trace.NewSpanContext(c)), name, trace.SpanKindServer)
}

// Task starts the trace of a background task, which is always sampled. If ctx already has a span,
// Task starts a child span like Start.
func (p *Provider) Task(ctx context.Context, name string) (context.Context, Span) {
	if fromContext(ctx) != nil {
		return Start(ctx, name)
	}
	if !p.Enabled() {
		return ctx, Span{}
	}
	return p.root(ctx, name, trace.SpanKindInternal)
}

func (p *Provider) root(ctx context.Context, name string, kind trace.SpanKind) (context.Context, Span) {
	r := &root{}
	r.started.Store(1)
	return begin(ctx, p.tracer, r, name, trace.WithSpanKind(kind))
}

// Service returns the service that exports spans. It starts without waiting for the collector. At
// shutdown, it spends at most two seconds exporting the remaining spans. It should be stopped after
// all components that start spans.
func (p *Provider) Service() *service.Service {
	if !p.Enabled() {
		return service.NewService("tracing", service.Phases{})
	}
	e := &exporter{Provider: p}
	return service.NewService("tracing", service.Phases{Starting: e.starting, Stopping: e.stopping})
}
