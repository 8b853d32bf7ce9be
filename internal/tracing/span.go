package tracing

import (
	"context"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxSpans limits the number of spans of one request or background task. A query over years of
	// data reads thousands of byte ranges, which are too many to inspect. The root span records the
	// number of omitted spans.
	maxSpans = 500
	// maxText is the maximum length in bytes of a span's name, status message or string attribute.
	maxText = 2048
)

// Span is one operation in a trace. The zero value records nothing, and all its methods are safe
// and cheap to call. A Span must be used by only one goroutine, and End must be called once.
type Span struct{ a *active }

// active is the context value that holds the current span of a sampled trace.
//
// It is stored under its own context key, because OpenTelemetry's key is not reliable. The PromQL
// engine overwrites that key with spans of the global no-op provider, so child spans would
// otherwise not be recorded.
type active struct {
	span   trace.Span
	tracer trace.Tracer
	root   *root
}

// root holds the data that all spans of one request or background task share: the root span and the
// number of spans.
type root struct {
	span    trace.Span
	started atomic.Int64
}

type activeKey struct{}

func fromContext(ctx context.Context) *active {
	a, _ := ctx.Value(activeKey{}).(*active)
	return a
}

// Start starts a child of the span in ctx and returns a context that carries the child. If ctx has
// no span, because tracing is disabled or the request is not sampled, Start returns ctx and the
// zero Span without allocating.
func Start(ctx context.Context, name string) (context.Context, Span) {
	a := fromContext(ctx)
	if a == nil || a.root.started.Add(1) > maxSpans {
		return ctx, Span{}
	}
	return begin(ctx, a.tracer, a.root, name)
}

func begin(ctx context.Context, tracer trace.Tracer, r *root, name string, options ...trace.SpanStartOption) (
	context.Context, Span,
) {
	ctx, s := tracer.Start(ctx, name, options...)
	a := &active{span: s, tracer: tracer, root: r}
	if r.span == nil {
		r.span = s
	}
	return context.WithValue(ctx, activeKey{}, a), Span{a}
}

// Current returns the span in ctx, so that the caller can add attributes. The caller must not end
// the span, because the code that started it does so.
func Current(ctx context.Context) Span { return Span{fromContext(ctx)} }

// Recording reports whether the span is being recorded. Check it before computing a value that only
// the span needs.
func (s Span) Recording() bool { return s.a != nil }

// TraceID returns the hexadecimal trace ID, or an empty string for the zero Span.
func (s Span) TraceID() string {
	if s.a == nil {
		return ""
	}
	return s.a.span.SpanContext().TraceID().String()
}

// Int sets an integer attribute on the span.
func (s Span) Int(key string, value int64) {
	if s.a != nil {
		s.a.span.SetAttributes(attribute.Int64(key, value))
	}
}

// String sets a string attribute on the span. The value is truncated to 2 KiB.
func (s Span) String(key, value string) {
	if s.a != nil {
		s.a.span.SetAttributes(attribute.String(key, sanitize(value)))
	}
}

// Rename changes the name of the span.
func (s Span) Rename(name string) {
	if s.a != nil {
		s.a.span.SetName(sanitize(name))
	}
}

// Fail marks the span as failed, and records the error's message and its category (see package
// errkind). It does nothing if err is nil.
func (s Span) Fail(err error) {
	if s.a == nil || err == nil {
		return
	}
	s.a.span.SetAttributes(attribute.String("error.type", errkind.Of(err).String()))
	s.a.span.SetStatus(codes.Error, sanitize(err.Error()))
}

// FailBecause marks the span as failed with the given reason. Use it if there is no error value to
// pass to Fail.
func (s Span) FailBecause(reason string) {
	if s.a != nil {
		s.a.span.SetStatus(codes.Error, sanitize(reason))
	}
}

// End ends the span. Its child spans may end later.
func (s Span) End() {
	if s.a == nil {
		return
	}
	if s.a.span == s.a.root.span {
		if omitted := s.a.root.started.Load() - maxSpans; omitted > 0 {
			s.a.span.SetAttributes(attribute.Int64("spans.omitted", omitted))
		}
	}
	s.a.span.End()
}

// sanitize truncates a client-supplied string to about maxText bytes and replaces invalid UTF-8. A
// single invalid string would fail the export of the whole batch.
func sanitize(text string) string {
	if len(text) <= maxText {
		return strings.ToValidUTF8(text, "\uFFFD")
	}
	end := maxText
	for end > maxText-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return strings.ToValidUTF8(text[:end], "\uFFFD") + "…"
}

// Context returns a copy of ctx that carries the span, so that another goroutine can start child
// spans. It returns ctx itself for the zero Span.
func (s Span) Context(ctx context.Context) context.Context {
	if s.a == nil {
		return ctx
	}
	return context.WithValue(trace.ContextWithSpan(ctx, s.a.span), activeKey{}, s.a)
}

// Parent holds the trace ID and span ID that another process needs to continue a trace. It is a
// compact binary alternative to the W3C traceparent header. The zero value means that there is no
// trace.
type Parent [24]byte

// Parent returns the IDs that another process needs to start a child of this span. It returns the
// zero Parent for the zero Span.
func (s Span) Parent() (p Parent) {
	if s.a != nil {
		c := s.a.span.SpanContext()
		trace, span := c.TraceID(), c.SpanID()
		copy(p[copy(p[:], trace[:]):], span[:])
	}
	return p
}

// metadataKey is the gRPC metadata key that passes the trace ID and the parent span ID to another
// process.
const metadataKey = "duramen-trace-bin"

// Outgoing adds the current span of ctx to the metadata of an outgoing gRPC call. The server
// continues the trace with ContinueCall.
func Outgoing(ctx context.Context) context.Context {
	parent := Current(ctx).Parent()
	if parent == (Parent{}) {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, metadataKey, string(parent[:]))
}

// ContinueCall starts a span for an incoming gRPC call, as part of the caller's trace. It is like
// Continue, but reads the parent span from the gRPC metadata in ctx.
func (p *Provider) ContinueCall(ctx context.Context, name string) (context.Context, Span) {
	var parent Parent
	if sent := metadata.ValueFromIncomingContext(ctx, metadataKey); len(sent) == 1 && len(sent[0]) == len(parent) {
		copy(parent[:], sent[0])
	}
	return p.Continue(ctx, parent, name)
}
