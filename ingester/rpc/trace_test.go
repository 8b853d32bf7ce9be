package rpc

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/tracecollector"
)

// recorder records spans.
type recorder struct {
	*tracing.Provider

	t         *testing.T
	collector *tracecollector.Collector
	n         int
}

func newRecorder(t *testing.T) *recorder {
	t.Helper()
	c, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(c.Stop)
	var cfg tracing.Config
	f := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.RegisterFlags(f)
	require.NoError(t, f.Parse([]string{"-tracing.otlp-endpoint=" + c.Address(), "-tracing.otlp-insecure"}))
	p, err := tracing.New(cfg, tracing.Identity{}, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := p.Service()
	require.NoError(t, s.Start(context.WithoutCancel(t.Context())))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	return &recorder{Provider: p, t: t, collector: c}
}

// begin starts a new trace and returns its root span.
func (r *recorder) begin() (context.Context, tracing.Span) {
	r.n++
	parent := fmt.Sprintf("00-%032x-%016x-01", r.n, 7)
	return r.Request(r.t.Context(), http.Header{"Traceparent": {parent}}, "request")
}

// spans waits until the trace has n spans and returns them by name.
func (r *recorder) spans(of tracing.Span, n int) map[string]tracecollector.Span {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.t.Context(), time.Minute)
	defer cancel()
	all, err := r.collector.Trace(ctx, of.TraceID(), func(s []tracecollector.Span) bool { return len(s) >= n })
	require.NoError(r.t, err, all)
	byName := map[string]tracecollector.Span{}
	for _, s := range all {
		byName[s.Name] = s
	}
	require.Len(r.t, byName, n)
	return byName
}

// TestTracesCrossToIngesters checks that the ingester's spans are children of the client's span,
// over gRPC and in process. In a combined push, the push span belongs to the first traced section,
// and the other sections refer to its trace.
func TestTracesCrossToIngesters(t *testing.T) {
	r := newRecorder(t)
	for _, way := range []string{"stream", "local"} {
		t.Run(way, func(t *testing.T) {
			var s sender
			var gate *pushGate
			if way == "stream" {
				p := serveAs(t, nil, newIngester(t, false), 0, "127.0.0.1:0", r.Provider)
				s, gate = pushClient(t).Peer(p.address, ""), p.gate
			} else {
				gate = &pushGate{Pusher: newIngester(t, false)}
				l := NewLocal(gate, nil, slog.New(slog.DiscardHandler))
				t.Cleanup(func() { require.NoError(t, l.Close()) })
				s, gate.waiting = l, waitingIn(l.batcher)
			}
			send := func(ctx context.Context, metric string) *sendResult {
				return sendBatch(ctx, s, "a", labeledBatch(metric, 2, testStartMillis()))
			}
			_, err := send(t.Context(), "untraced").wait(t) // Open the stream with an untraced push.
			require.NoError(t, err)

			open := gate.close()
			waits := send(t.Context(), "first")
			poll.Until(t, func() bool { _, inside := gate.counts(); return inside == 1 },
				20*time.Second, 2*time.Millisecond, "a push waits")
			ctx, one := r.begin()
			v1 := send(ctx, "one")
			ctx, two := r.begin()
			v2 := send(ctx, "two")
			v3 := send(t.Context(), "three")
			poll.Until(t, func() bool { return gate.waiting() == 3 }, 20*time.Second, 2*time.Millisecond,
				"sections wait together")
			open()
			for _, v := range []*sendResult{waits, v1, v2, v3} {
				_, err := v.wait(t)
				require.NoError(t, err)
			}
			one.End()
			two.End()

			spans := r.spans(one, 4)
			section := spans["ingester.section"]
			require.Equal(t, spans["request"].ID, section.Parent)
			require.Equal(t, section.ID, spans["ingester.push"].Parent)
			require.Equal(t, spans["ingester.push"].ID, spans["ingester.append"].Parent)
			require.Equal(t, "a", section.Attributes["tenant"])
			require.NotContains(t, section.Attributes, "first_trace_id")
			require.Equal(t, "3", section.Attributes["sections"])
			spans = r.spans(two, 2)
			require.Equal(t, spans["request"].ID, spans["ingester.section"].Parent)
			require.Equal(t, one.TraceID(), spans["ingester.section"].Attributes["first_trace_id"])

			gate.failing(func(string, *ingesterapi.Batch) error { return errkind.New(errkind.Unavailable, "no room") })
			ctx, three := r.begin()
			_, err = send(ctx, "rejected").wait(t)
			require.ErrorContains(t, err, "no room")
			three.End()
			section = r.spans(three, 2)["ingester.section"]
			require.True(t, section.Failed)
			require.Equal(t, "no room", section.Message)
		})
	}
}

// TestUntracedSectionsCostNothing checks that the per-section tracing calls do not allocate if
// tracing is off.
func TestUntracedSectionsCostNothing(t *testing.T) {
	r := newRecorder(t)
	ctx := t.Context()
	section := &queuedSection{done: func(*ingesterapi.PushResult, error) {}}
	sections := []*queuedSection{section, {}}
	require.Zero(t, testing.AllocsPerRun(100, func() {
		parent := tracing.Current(ctx).Parent()
		_, section.span = r.Continue(ctx, parent, "ingester.section")
		if parent != (tracing.Parent{}) || traceContext(sections) != context.Background() {
			t.Error("something is traced")
		}
		section.complete(nil, nil)
	}))
}
