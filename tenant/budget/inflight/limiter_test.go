package inflight

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

func newLimiter(maxBytes int64, maxRequests int) *Limiter {
	clientKey := func(r *http.Request) string { return r.Header.Get("Client") }
	return New(Config{MaxBytes: maxBytes, MaxRequests: maxRequests}, clientKey, slog.New(slog.DiscardHandler), nil)
}

// echo responds with the request body.
func echo(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) }

func post(h http.Handler, client string, body io.Reader) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", body)
	r.Header.Set("Client", client)
	h.ServeHTTP(w, r)
	return w
}

func TestBodiesOfAllSizesArriveUnchanged(t *testing.T) {
	const limit = 9 << 20
	l := newLimiter(1<<30, 100)
	h := l.Handler(limit, http.HandlerFunc(echo))
	data := make([]byte, limit+1)
	for i := range data {
		data[i] = byte(i % 251)
	}
	for _, size := range []int{0, 1, firstBufferBytes, firstBufferBytes + 1, 4 << 20, 4<<20 + 1, limit, limit + 1} {
		withoutLength := iotest.HalfReader(bytes.NewReader(data[:size]))
		for _, body := range []io.Reader{bytes.NewReader(data[:size]), withoutLength} {
			w := post(h, "a", body)
			if size > limit {
				require.Equal(t, http.StatusRequestEntityTooLarge, w.Code)
			} else {
				require.True(t, bytes.Equal(data[:size], w.Body.Bytes()), "size %d", size)
			}
			require.Zero(t, l.HeldBytes())
		}
	}
}

func TestTruncatedBodyDoesNotReachHandler(t *testing.T) {
	h := newLimiter(1<<20, 100).Handler(100, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("the handler was called")
	}))
	body := io.MultiReader(strings.NewReader("tenant=a"), iotest.ErrReader(io.ErrUnexpectedEOF))
	require.Equal(t, http.StatusServiceUnavailable, post(h, "a", body).Code)
}

// deadlineRecorder records the read deadline.
type deadlineRecorder struct {
	http.ResponseWriter

	deadline time.Time
}

func (w *deadlineRecorder) SetReadDeadline(deadline time.Time) error {
	w.deadline = deadline
	return nil
}

// If the deadline stayed, the server would cancel a query that runs for longer than BodyIdleTimeout.
func TestReadDeadlineEndsWithBody(t *testing.T) {
	w := &deadlineRecorder{httptest.NewRecorder(), time.Now()}
	h := newLimiter(1<<20, 100).Handler(100, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	h.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", strings.NewReader("query=up")))
	require.Zero(t, w.deadline)
}

func TestTwoGreedyClientsLeaveMemoryForOthers(t *testing.T) {
	l := newLimiter(800, 100)
	fill := func(client string) int64 {
		for held := int64(0); ; held += 10 {
			account := l.NewAccount(client)
			if err := account.Charge(10); err != nil {
				require.ErrorIs(t, err, ErrOverBudget)
				require.Equal(t, errkind.Unavailable, errkind.Of(err))
				return held
			}
		}
	}
	require.EqualValues(t, 400, fill("a"))
	require.EqualValues(t, 300, fill("b"))
	require.EqualValues(t, 100, fill("c"))
	require.InDelta(t, 3, testutil.ToFloat64(l.rejected.WithLabelValues(reasonMemory)), 0)
}

func TestRequestThatCanNeverFitIsNotRetryable(t *testing.T) {
	account := newLimiter(800, 100).NewAccount("a")
	require.Equal(t, errkind.TooLarge, errkind.Of(account.Charge(401)))
}

// Each body fits alone, but the started bodies use up the budget. If they waited for memory,
// synctest would report a deadlock.
func TestPartlyReadBodiesDoNotWaitForEachOther(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const clients, half = 8, 100 << 10
		l := newLimiter(clients*(128<<10)*parsedBodyCost, 100)
		h := l.Handler(1<<20, http.HandlerFunc(echo))
		var uploads []*io.PipeWriter
		statuses := make(chan int, clients)
		for i := range clients {
			body, upload := io.Pipe()
			uploads = append(uploads, upload)
			go func() {
				statuses <- post(h, strconv.Itoa(i), body).Code
				_ = body.Close()
			}()
			_, err := upload.Write(make([]byte, half))
			require.NoError(t, err)
		}

		for _, upload := range uploads {
			_, _ = upload.Write(make([]byte, half)) // The write fails if the request is rejected.
			_ = upload.Close()
			synctest.Wait()
		}
		counts := map[int]int{}
		for range clients {
			counts[<-statuses]++
		}
		// The rejected requests have freed the memory that the others needed.
		require.Equal(t, map[int]int{http.StatusServiceUnavailable: 2, http.StatusOK: 6}, counts)
		require.Zero(t, l.HeldBytes())
	})
}

func TestOneClientHoldsHalfOfTheRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, finish := newLimiter(1<<20, 16), make(chan struct{})
		blocking := l.Handler(100, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-finish }))
		for range 8 {
			go post(blocking, "a", nil)
		}
		synctest.Wait()

		h := l.Handler(100, http.HandlerFunc(echo))
		w := post(h, "a", nil)
		require.Equal(t, http.StatusServiceUnavailable, w.Code)
		require.Equal(t, "1", w.Header().Get("Retry-After"))
		require.Contains(t, w.Body.String(), "this client uses 8")
		require.Equal(t, http.StatusOK, post(h, "b", nil).Code)

		close(finish)
		synctest.Wait()
		require.Equal(t, http.StatusOK, post(h, "a", nil).Code)
	})
}

func TestOnlyLargeHeadersAreCharged(t *testing.T) {
	l := newLimiter(1<<20, 16)
	var held int64
	h := l.Handler(100, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { held = l.HeldBytes() }))
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/ready", nil))
	require.Zero(t, held)
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/?"+strings.Repeat("x", 100_000), nil))
	require.Greater(t, held, int64(100_000))
}

// BenchmarkHandler measures the cost that Handler adds to a write request.
func BenchmarkHandler(b *testing.B) {
	h := newLimiter(1<<30, 100).Handler(Streamed, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil)
	r.Header.Set("Client", "a")
	b.ReportAllocs()
	for b.Loop() {
		h.ServeHTTP(w, r)
	}
}

func TestSharesDoNotGrowWithCredentialsOrTenants(t *testing.T) {
	fill := func(l *Limiter, client, tenant string) int64 {
		l.cfg.TenantKey = func(*http.Request) string { return tenant }
		account := l.AccountFor(&http.Request{Header: http.Header{"Client": {client}}})
		for account.Charge(10) == nil {
			continue
		}
		return account.Bytes()
	}

	l := newLimiter(800, 100)
	require.EqualValues(t, 400, fill(l, "a-read", "a"))
	require.EqualValues(t, 100, fill(l, "a-write", "a"))
	require.Zero(t, fill(l, "a-rules", "a"))
	require.EqualValues(t, 500, l.HeldBytes())
	require.EqualValues(t, 200, fill(l, "b-write", "b"))

	l = newLimiter(800, 100)
	require.EqualValues(t, 400, fill(l, "teams", "team-1"))
	require.Zero(t, fill(l, "teams", "team-2"))
}

func TestChargeCoversParsedParameters(t *testing.T) {
	var form, parts strings.Builder
	for i := range 900 {
		fmt.Fprintf(&form, "%x&-%[1]x&", i)
		fmt.Fprintf(&parts, "--b\nContent-Disposition:form-data;name=%d;filename=a\n"+
			"a:\nb:\nc:\nd:\ne:\nf:\ng:\nh:\n\n\n", i)
	}
	live := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // The second cycle empties the pools.
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	for name, c := range map[string]struct{ query, contentType, body string }{
		"URL":       {query: form.String()},
		"form":      {contentType: "Application/X-WWW-Form-Urlencoded", body: form.String()},
		"multipart": {contentType: "multipart/form-data; boundary=b", body: parts.String() + "--b--\n"},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLimiter(1<<30, 100)
			r := httptest.NewRequest(http.MethodPost, "/?"+c.query, strings.NewReader(c.body))
			r.Header.Set("Content-Type", c.contentType)
			var used, charged int64
			l.Handler(1<<20, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				before := live()
				r.FormValue("query")
				used, charged = live()-before, l.HeldBytes()
				runtime.KeepAlive(r)
			})).ServeHTTP(httptest.NewRecorder(), r)
			require.Greater(t, charged, used)
		})
	}
}
