package bucket_test

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/tracecollector"
)

func TestTraced(t *testing.T) {
	buckettest.RunAcceptance(t, func(*testing.T) bucket.Bucket { return bucket.Observe(bucket.NewInMemory(), nil) })
}

// recordSpans runs work inside a trace and returns the exported spans by name.
func recordSpans(t *testing.T, work func(ctx context.Context)) map[string]tracecollector.Span {
	t.Helper()
	c, err := tracecollector.Start(nil)
	require.NoError(t, err)
	defer c.Stop()
	cfg := tracing.Config{OTLPEndpoint: c.Address(), OTLPInsecure: true, ServiceName: "test", SampleRatio: 1}
	p, err := tracing.New(cfg, tracing.Identity{}, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := p.Service()
	require.NoError(t, s.Start(t.Context()))
	ctx, root := p.Request(t.Context(), http.Header{}, "root")
	work(ctx)
	root.End()
	require.NoError(t, s.Stop())
	spans := map[string]tracecollector.Span{}
	for _, s := range c.Spans() {
		spans[s.Name] = s
	}
	return spans
}

func TestTracedSpans(t *testing.T) {
	faulty := faultbucket.New(t, bucket.NewInMemory(), nil)
	b := bucket.Observe(faulty, nil)
	spans := recordSpans(t, func(ctx context.Context) {
		buckettest.Put(t, faulty, "t/a", "0123456789")
		require.NoError(t, b.PutIfAbsent(ctx, "t/b", []byte("1234")))
		body, err := b.GetRange(ctx, "t/a", 2, 3)
		require.NoError(t, err)
		_, err = io.ReadAll(body)
		require.NoError(t, err)
		require.NoError(t, body.Close())
		require.NoError(t, body.Close(), "a second Close must not end the span again")
		_, err = b.Get(ctx, "t/none")
		require.ErrorIs(t, err, bucket.ErrNotFound)
		faulty.SetPlan(faultbucket.On("Delete", faultbucket.Before))
		require.Error(t, b.Delete(ctx, "t/a", "t/b"))
	})
	require.Equal(t, map[string]string{"key": "t/b", "bytes": "4"}, spans["bucket.put_if_absent"].Attributes)
	require.Equal(t, map[string]string{"key": "t/a", "offset": "2", "bytes": "3"}, spans["bucket.get_range"].Attributes)
	require.Equal(t, map[string]string{"key": "t/none", "result": "not found"}, spans["bucket.get"].Attributes)
	require.False(t, spans["bucket.get"].Failed, "a missing object must not fail the span")
	require.True(t, spans["bucket.delete"].Failed)
	require.Equal(t, "2", spans["bucket.delete"].Attributes["objects"])
}
