// Package tracecollector provides a minimal OpenTelemetry collector for tests. Start runs an OTLP
// gRPC server on loopback, and Collector.Spans and Collector.Trace return the spans that it
// received. The collector keeps all spans in memory without a limit, so only tests may import the
// package.
package tracecollector

import (
	"context"
	"crypto/tls"
	"encoding/hex"
	"fmt"
	"net"
	"strings"
	"sync"

	collectorpb "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
)

// Span is a trace span that the collector received. IDs are hexadecimal strings. All attribute
// values, including numbers, are converted to strings.
type Span struct {
	TraceID, ID, Parent string
	Name                string
	Kind                string // for example "server"
	Failed              bool
	Message             string // status message
	Attributes          map[string]string
	Resource            map[string]string
}

// Collector is an OTLP gRPC server that stores the received spans in memory. It is safe for
// concurrent use.
type Collector struct {
	collectorpb.UnimplementedTraceServiceServer

	server *grpc.Server
	addr   string
	served chan struct{}

	mu         sync.Mutex
	spans      []Span
	headers    []metadata.MD
	exportHook func() error
	arrived    chan struct{} // closed and replaced when spans arrive
}

// Start starts a collector on a free loopback port. If config is not nil, the collector serves TLS.
// The caller must call Stop.
func Start(config *tls.Config) (*Collector, error) { return StartAt("127.0.0.1:0", config) }

// StartAt is like Start, but listens on the given loopback address.
func StartAt(addr string, config *tls.Config) (*Collector, error) {
	l, err := net.Listen("tcp", addr) //nolint:noctx // Listen does not block.
	if err != nil {
		return nil, fmt.Errorf("listen for spans: %w", err)
	}

	var options []grpc.ServerOption
	if config != nil {
		options = append(options, grpc.Creds(credentials.NewTLS(config)))
	}
	c := &Collector{
		server: grpc.NewServer(options...), addr: l.Addr().String(), served: make(chan struct{}),
		arrived: make(chan struct{}),
	}
	collectorpb.RegisterTraceServiceServer(c.server, c)
	go func() {
		defer close(c.served)
		_ = c.server.Serve(l) // The error only reports that the server was stopped.
	}()
	return c, nil
}

// Address returns the host:port address on which the collector listens.
func (c *Collector) Address() string { return c.addr }

// Stop closes all connections and waits for the server to exit.
func (c *Collector) Stop() {
	c.server.Stop()
	<-c.served
}

// SetExportHook sets a function that is called at the start of each subsequent export. The export
// waits for the hook, and fails if the hook returns an error. A nil hook accepts all exports.
func (c *Collector) SetExportHook(hook func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.exportHook = hook
}

// Export implements the OTLP trace service.
func (c *Collector) Export(
	ctx context.Context, req *collectorpb.ExportTraceServiceRequest,
) (*collectorpb.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	hook := c.exportHook
	c.mu.Unlock()
	if hook != nil {
		if err := hook(); err != nil {
			return nil, err
		}
	}

	header, _ := metadata.FromIncomingContext(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.headers = append(c.headers, header)
	for _, rs := range req.GetResourceSpans() {
		resource := attributeStrings(rs.GetResource().GetAttributes())
		for _, ss := range rs.GetScopeSpans() {
			for _, s := range ss.GetSpans() {
				c.spans = append(c.spans, decode(s, resource))
			}
		}
	}

	close(c.arrived)
	c.arrived = make(chan struct{})
	return &collectorpb.ExportTraceServiceResponse{}, nil
}

// Spans returns all spans received so far, in order of arrival.
func (c *Collector) Spans() []Span {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Span(nil), c.spans...)
}

// Headers returns the gRPC metadata of each accepted export request.
func (c *Collector) Headers() []metadata.MD {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]metadata.MD(nil), c.headers...)
}

// Trace waits until done returns true for the received spans of the given trace, and returns these
// spans. If ctx is done first, it returns the spans received so far and the context's error.
func (c *Collector) Trace(ctx context.Context, traceID string, done func([]Span) bool) ([]Span, error) {
	for {
		c.mu.Lock()
		arrived := c.arrived
		var trace []Span
		for _, s := range c.spans {
			if s.TraceID == traceID {
				trace = append(trace, s)
			}
		}
		c.mu.Unlock()
		if done(trace) {
			return trace, nil
		}
		select {
		case <-arrived:
		case <-ctx.Done():
			return trace, ctx.Err()
		}
	}
}

func decode(s *tracepb.Span, resource map[string]string) Span {
	return Span{
		TraceID: hex.EncodeToString(s.GetTraceId()), ID: hex.EncodeToString(s.GetSpanId()),
		Parent: hex.EncodeToString(s.GetParentSpanId()), Name: s.GetName(),
		Kind:    strings.ToLower(strings.TrimPrefix(s.GetKind().String(), "SPAN_KIND_")),
		Failed:  s.GetStatus().GetCode() == tracepb.Status_STATUS_CODE_ERROR,
		Message: s.GetStatus().GetMessage(), Attributes: attributeStrings(s.GetAttributes()), Resource: resource,
	}
}

// attributeStrings converts OTLP attributes to a map of strings.
func attributeStrings(attributes []*commonpb.KeyValue) map[string]string {
	out := map[string]string{}
	for _, a := range attributes {
		v := a.GetValue().ProtoReflect()
		out[a.GetKey()] = v.Get(v.WhichOneof(v.Descriptor().Oneofs().Get(0))).String()
	}
	return out
}
