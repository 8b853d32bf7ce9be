package querier

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	config_util "github.com/prometheus/common/config"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// scriptedRecent is a fake ingester that calls next for each series that it returns.
type scriptedRecent struct {
	next    func(ctx context.Context, i int) (storage.Series, error) // The set ends when next returns no series.
	onClose func()
}

func (r *scriptedRecent) ChunkQuerier(
	context.Context, string, ingesterapi.PinnedManifest, int64, int64,
) (storage.ChunkQuerier, ingesterapi.Coverage, error) {
	return &scriptedQuerier{r: r}, ingesterapi.Coverage{}, nil
}

type scriptedQuerier struct {
	querytest.ListQuerier
	r *scriptedRecent
}

func (q *scriptedQuerier) Close() error {
	if q.r.onClose != nil {
		q.r.onClose()
	}
	return nil
}

func (q *scriptedQuerier) Select(
	ctx context.Context, _ bool, _ *storage.SelectHints, _ ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return storage.NewSeriesSetToChunkSet(&scriptedSet{ctx: ctx, r: q.r})
}

type scriptedSet struct {
	querytest.ListSet
	ctx context.Context //nolint:containedctx // The context belongs to one Select.
	r   *scriptedRecent
	i   int
	err error
}

func (s *scriptedSet) Next() bool {
	s.Current, s.err = s.r.next(s.ctx, s.i)
	s.i++
	return s.Current != nil
}

func (s *scriptedSet) Err() error { return s.err }

// longSeries returns a series that is large enough to overflow every buffer between the server and
// the client.
func longSeries(i int) storage.Series {
	var list []chunks.Sample
	for j := range 3000 {
		list = append(list, querytest.Point{Series: i, Time: defaultCut + int64(j)*1000, Value: 1 / float64(j*i+1)})
	}
	return storage.NewListSeries(labels.FromStrings("__name__", "m", "i", fmt.Sprintf("%03d", i)), list)
}

// badSeries returns a series whose iterator fails after 500 samples.
func badSeries(i int) storage.Series {
	good := longSeries(i)
	return &storage.SeriesEntry{Lset: good.Labels(), SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
		return &badIterator{Iterator: good.Iterator(nil), left: 500}
	}}
}

type badIterator struct {
	chunkenc.Iterator
	left int
}

func (it *badIterator) Next() chunkenc.ValueType {
	if it.left--; it.left < 0 {
		return chunkenc.ValNone
	}
	return it.Iterator.Next()
}

func (it *badIterator) Err() error {
	if it.left < 0 {
		return errkind.New(errkind.Corrupt, "chunk is corrupt")
	}
	return it.Iterator.Err()
}

// readFaults returns series sources that fail in different ways at the fourth series.
func readFaults() map[string]func(ctx context.Context, i int) (storage.Series, error) {
	at := func(f func(ctx context.Context) (storage.Series, error)) func(context.Context, int) (storage.Series, error) {
		return func(ctx context.Context, i int) (storage.Series, error) {
			if i < 3 {
				return longSeries(i), nil
			}
			return f(ctx)
		}
	}
	return map[string]func(context.Context, int) (storage.Series, error){
		"a set that fails":    at(func(context.Context) (storage.Series, error) { return nil, querytest.ErrBroken }),
		"a series that fails": at(func(context.Context) (storage.Series, error) { return badSeries(3), nil }),
		"a panic":             at(func(context.Context) (storage.Series, error) { panic("unexpected block state") }),
		"the timeout": at(func(ctx context.Context) (storage.Series, error) {
			<-ctx.Done()
			return longSeries(3), nil // This set ignores the cancellation.
		}),
	}
}

// serveReads starts a remote read server over recent and returns its URL.
func serveReads(t *testing.T, recent tiered.Recent, timeout time.Duration) *url.URL {
	t.Helper()
	cfg := testConfig(t)
	cfg.Timeout = timeout
	q, err := newStack(cfg, recent, &tsdbExtras{t: t}, querytest.BrokenStore{}, &querytest.Manifests{},
		noLimits, clock, nopLog)
	require.NoError(t, err)
	h := q.Handler("/prometheus")
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if p := recover(); p != nil {
				panic(http.ErrAbortHandler) // Abort like the production router, but without logging.
			}
		}()
		// Wrap the writer like production middleware, so that only http.ResponseController reaches
		// the server's writer.
		h.ServeHTTP(wrappedWriter{w}, r.WithContext(tenant.WithID(r.Context(), tenantID)))
	}))
	server.Config.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		_ = c.(*net.TCPConn).SetWriteBuffer(16 << 10) // Make the buffer fill quickly.
		return ctx
	}
	server.Start()
	t.Cleanup(server.Close)
	u, err := url.Parse(server.URL + "/prometheus/api/v1/read")
	require.NoError(t, err)
	return u
}

type wrappedWriter struct{ w http.ResponseWriter }

func (w wrappedWriter) Header() http.Header         { return w.w.Header() }
func (w wrappedWriter) WriteHeader(status int)      { w.w.WriteHeader(status) }
func (w wrappedWriter) Write(p []byte) (int, error) { return w.w.Write(p) }
func (w wrappedWriter) Unwrap() http.ResponseWriter { return w.w }

// promRead reads all series with the Prometheus remote read client and returns their number.
func promRead(t *testing.T, u *url.URL, form prompb.ReadRequest_ResponseType) (series int, err error) {
	t.Helper()
	c, err := remote.NewReadClient("test", &remote.ClientConfig{
		URL: &config_util.URL{URL: u}, Timeout: model.Duration(time.Minute), ChunkedReadLimit: 50_000_000,
		AcceptedResponseTypes: []prompb.ReadRequest_ResponseType{form},
	})
	require.NoError(t, err)
	set, err := c.Read(t.Context(), readQuery(defaultCut, now.UnixMilli(), matchAll), true)
	if err != nil {
		return 0, err
	}
	for set.Next() {
		series++
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
		}
		if err := it.Err(); err != nil {
			return series, err
		}
	}
	return series, set.Err()
}

func fiveSeries(_ context.Context, i int) (storage.Series, error) {
	if i < 5 {
		return longSeries(i), nil
	}
	return nil, nil
}

func TestClientDetectsTruncatedRemoteRead(t *testing.T) {
	u := serveReads(t, &scriptedRecent{next: fiveSeries}, time.Minute)
	for _, form := range []prompb.ReadRequest_ResponseType{samples, streamed} {
		n, err := promRead(t, u, form)
		require.NoError(t, err)
		require.Equal(t, 5, n)
	}
	require.NoError(t, plainRead(t, u, "HTTP/1.0"))
	require.NoError(t, plainRead(t, u, "HTTP/1.1"))
	for name, next := range readFaults() {
		timeout := time.Minute
		if name == "the timeout" {
			timeout = time.Second // The first series must be sent before the timeout, even on a busy machine.
		}
		u := serveReads(t, &scriptedRecent{next: next}, timeout)
		n, err := promRead(t, u, streamed)
		require.Error(t, err, "%s: the client accepted a truncated response with %d series", name, n)
		_, err = promRead(t, u, samples)
		require.Error(t, err, name)
		require.ErrorIs(t, plainRead(t, u, "HTTP/1.1"), io.ErrUnexpectedEOF, name)
		require.ErrorIs(t, plainRead(t, u, "HTTP/1.0"), io.ErrUnexpectedEOF, name)
	}
}

// plainRead requests a streamed response on a new connection with the given HTTP version. In
// HTTP/1.0, only the end of the connection marks the end of the body.
func plainRead(t *testing.T, u *url.URL, proto string) error {
	t.Helper()
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", u.Host)
	require.NoError(t, err)
	defer conn.Close()
	body := readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
		readQuery(defaultCut, now.UnixMilli(), matchAll))
	fmt.Fprintf(conn, "POST %s %s\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s",
		u.Path, proto, len(body), body)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	require.Equal(t, http.StatusOK, resp.StatusCode)
	_, _, err = decodeFrames(t, resp.Body)
	return err
}

func TestStalledClientIsDisconnected(t *testing.T) {
	closed := make(chan struct{})
	u := serveReads(t, &scriptedRecent{
		onClose: func() { close(closed) },
		next: func(_ context.Context, i int) (storage.Series, error) {
			if i > 1<<20 { // far more than the connection can buffer
				return nil, nil
			}
			return longSeries(i % 1000), nil
		},
	}, 200*time.Millisecond)
	conn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", u.Host)
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.(*net.TCPConn).SetReadBuffer(16<<10))
	body := readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
		readQuery(defaultCut, now.UnixMilli(), matchAll))
	fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", u.Path, len(body), body)
	select { // The client reads nothing.
	case <-closed:
	case <-time.After(20 * time.Second):
		t.Fatal("a stalled client keeps the ingester querier open")
	}
}

func TestStalledReadThatIngesterCancelsFails(t *testing.T) {
	closed, cancels := make(chan struct{}), make(chan context.CancelCauseFunc, 1)
	u := serveReads(t, &scriptedRecent{
		onClose: func() { close(closed) },
		next: func(ctx context.Context, i int) (storage.Series, error) {
			if i > 0 {
				return longSeries(i % 1000), nil
			}
			cancels <- ingesterapi.ReadCancelFunc(ctx)
			// The connection cannot buffer this series, so the write that sends the headers blocks.
			huge := labels.FromStrings("A", strings.Repeat("x", 15<<20))
			return &storage.SeriesEntry{Lset: huge, SampleIteratorFn: longSeries(0).Iterator}, nil
		},
	}, time.Minute)
	body := readRequest(t, []prompb.ReadRequest_ResponseType{streamed},
		readQuery(defaultCut, now.UnixMilli(), matchAll))
	resp, err := http.Post(u.String(), "", bytes.NewReader(body))
	require.NoError(t, err)
	defer resp.Body.Close()

	(<-cancels)(ingesterapi.ErrReadCanceled)
	select { // The client reads nothing.
	case <-closed:
	case <-time.After(20 * time.Second):
		t.Fatal("a canceled read keeps the ingester querier open")
	}
	_, err = io.Copy(io.Discard, resp.Body)
	require.Error(t, err)
}

func TestIngesterCannotCancelPromQL(t *testing.T) {
	u := serveReads(t, &scriptedRecent{next: func(ctx context.Context, _ int) (storage.Series, error) {
		return nil, fmt.Errorf("cancelable: %t", ingesterapi.ReadCancelFunc(ctx) != nil)
	}}, time.Minute)
	defer http.DefaultClient.CloseIdleConnections()
	at := querytest.Ago(0)
	for _, path := range []string{"query?time=" + at, "query_range?step=1&start=" + at + "&end=" + at} {
		resp, err := http.Get(strings.TrimSuffix(u.String(), "read") + path + "&query=up")
		require.NoError(t, err)
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, errors.Join(err, resp.Body.Close()))
		require.Contains(t, string(text), "cancelable: false")
	}
}

func TestSeriesRequestThatIngesterCancelsIsRetryable(t *testing.T) {
	u := serveReads(t, &scriptedRecent{next: func(ctx context.Context, _ int) (storage.Series, error) {
		ingesterapi.ReadCancelFunc(ctx)(ingesterapi.ErrReadCanceled)
		return nil, ctx.Err()
	}}, time.Minute)
	defer http.DefaultClient.CloseIdleConnections()
	resp, err := http.Get(strings.TrimSuffix(u.String(), "read") + "series?match[]=up&start=" + querytest.Ago(0))
	require.NoError(t, err)
	defer resp.Body.Close()

	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Contains(t, string(text), "delayed a head compaction")
	require.Equal(t, http.StatusServiceUnavailable, resp.StatusCode)
}

func TestErrorBeforeFirstFrameSetsStatus(t *testing.T) {
	for name, err := range map[int]error{
		http.StatusServiceUnavailable:  errkind.New(errkind.Unavailable, "bucket is unreachable"),
		http.StatusInternalServerError: errors.New("unexpected error"),
	} {
		recent := &scriptedRecent{next: func(context.Context, int) (storage.Series, error) { return nil, err }}
		u := serveReads(t, recent, time.Minute)
		for _, form := range []prompb.ReadRequest_ResponseType{samples, streamed} {
			body := readRequest(t, []prompb.ReadRequest_ResponseType{form},
				readQuery(defaultCut, now.UnixMilli(), matchAll))
			req, rerr := http.NewRequestWithContext(t.Context(), http.MethodPost, u.String(), bytes.NewReader(body))
			require.NoError(t, rerr)
			resp, rerr := http.DefaultClient.Do(req)
			require.NoError(t, rerr)
			text, rerr := io.ReadAll(resp.Body)
			require.NoError(t, rerr)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, name, resp.StatusCode)
			require.Equal(t, err.Error(), strings.TrimSpace(string(text)))
		}
	}
	http.DefaultClient.CloseIdleConnections()
}
