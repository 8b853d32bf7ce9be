package distributor

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/requesttest"
)

var contentEncodings = []string{"", "gzip", "zstd", "snappy", "x-snappy-framed"}

func compress(t testing.TB, encoding string, body []byte) []byte {
	var (
		b   bytes.Buffer
		w   io.WriteCloser
		err error
	)
	switch encoding {
	case "":
		return body
	case "snappy":
		return snappy.Encode(nil, body)
	case "x-snappy-framed":
		w = snappy.NewBufferedWriter(&b)
	case "gzip":
		w = gzip.NewWriter(&b)
	default:
		w, err = zstd.NewWriter(&b, zstd.WithEncoderConcurrency(1), zstd.WithZeroFrames(true))
		require.NoError(t, err)
	}
	_, err = w.Write(body)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

func upload(
	d *Distributor, encoding string, body []byte, convert func(Input, *remotewrite.Request) error,
) (WriteResult, error) {
	req := httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(body))
	req.Header.Set("Content-Encoding", encoding)
	req = req.WithContext(tenant.WithID(req.Context(), "t"))
	return d.WriteHTTP(httptest.NewRecorder(), req, Upload{Format: "test", Convert: convert})
}

func ignoreBody(Input, *remotewrite.Request) error { return nil }

func TestWriteHTTPDecompresses(t *testing.T) {
	limits := permissiveLimits()
	limits.MaxRequestBytes = maxUnmeasuredBytes + 100
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
	text := bytes.Repeat([]byte("0123456789"), limits.MaxRequestBytes/10+1)

	for _, encoding := range contentEncodings {
		for _, size := range []int{0, 1, 32 << 10, maxUnmeasuredBytes, limits.MaxRequestBytes} {
			body, converted := compress(t, encoding, text[:size]), false
			_, err := upload(d, encoding, body, func(in Input, _ *remotewrite.Request) error {
				converted = bytes.Equal(text[:size], in.Body)
				return nil
			})
			require.NoError(t, err, "%s, %d bytes", encoding, size)
			require.True(t, converted, "%s, %d bytes", encoding, size)
		}

		_, err := upload(d, encoding, compress(t, encoding, text[:limits.MaxRequestBytes+1]), ignoreBody)
		require.Equal(t, errkind.TooLarge, errkind.Of(err), encoding)
		if whole := compress(t, encoding, text[:1000]); encoding != "" {
			_, err = upload(d, encoding, whole[:len(whole)-3], ignoreBody)
			require.Equal(t, errkind.Invalid, errkind.Of(err), "truncated %s", encoding)
		}
	}

	_, err := upload(d, "br", nil, ignoreBody)
	require.Equal(t, errkind.UnsupportedMedia, errkind.Of(err))
	require.Zero(t, d.inflight.HeldBytes())
}

func TestCompressionBombDoesNotAllocate(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector makes the test slow")
	}
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	zeros := make([]byte, 100<<20)
	for _, encoding := range contentEncodings[1:] {
		bomb := compress(t, encoding, zeros)
		allocated := requesttest.Allocated(func() {
			_, err := upload(d, encoding, bomb, ignoreBody)
			require.Equal(t, errkind.TooLarge, errkind.Of(err), encoding)
		})
		require.Less(t, allocated, 48<<20, encoding)
	}
}

func TestWriteHTTPReportsRejectionsOfConverter(t *testing.T) {
	d, reg := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	result, err := upload(d, "", nil, func(in Input, r *remotewrite.Request) error {
		require.Equal(t, in.Now.Add(5*time.Minute).UnixMilli(), in.MaxTime)
		r.Reject(ingesterapi.ReasonTooOld, 1, "first")
		r.Reject(ingesterapi.ReasonTooOld, 2, "second")
		return r.AddSample(&remotewrite.Sample{Labels: labels.FromStrings("__name__", "a"), T: in.Now.UnixMilli()})
	})
	require.NoError(t, err)
	require.Equal(t, "3 of 4 samples were discarded, the rest were stored\ntoo_old: 3 samples, for example first\n",
		result.Explain())
	require.InDelta(t, 3, testutil.ToFloat64(d.metrics.discarded.WithLabelValues("t", "too_old")), 0)

	result, err = upload(d, "", nil, ignoreBody)
	require.NoError(t, err)
	require.Empty(t, result.Rejected, "a pooled request must not keep rejections")
	n, err := testutil.GatherAndCount(reg, "duramen_distributor_requests_total")
	require.NoError(t, err)
	require.Equal(t, 2, n)
}

func TestWriteHTTPRejectsWrongTimeUnit(t *testing.T) {
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), permissiveLimits())
	explain := func(timestamp int64) string {
		req := httptest.NewRequestWithContext(tenant.WithID(t.Context(), "t"), http.MethodPost, "/", nil)
		result, err := d.WriteHTTP(httptest.NewRecorder(), req, Upload{
			Format: "test", TimeUnit: "milliseconds",
			Convert: func(_ Input, r *remotewrite.Request) error {
				return r.AddSample(&remotewrite.Sample{Labels: labels.FromStrings("__name__", "a"), T: timestamp})
			},
		})
		require.NoError(t, err)
		if len(result.Rejected) == 0 {
			return ""
		}
		return result.Explain()
	}

	now := d.now()
	require.Regexp(t, `too_old: .* year 1970; send timestamps in milliseconds`, explain(now.Unix()))
	require.Regexp(t, `too_far_in_future: .* send timestamps in milliseconds`, explain(now.UnixMicro()))
	require.Contains(t, explain(now.Add(time.Hour).UnixMilli()), "creation_grace_period")
	require.Empty(t, explain(time.Date(1971, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()))
}

func FuzzDecodeContent(f *testing.F) {
	for i, encoding := range contentEncodings {
		f.Add(uint8(i), compress(f, encoding, []byte(strings.Repeat("a 1\n", 20))))
	}
	limits := permissiveLimits()
	limits.MaxRequestBytes = 1 << 10
	d, _ := newTestDistributor(f, pusherFunc(acceptAll), limits)
	f.Fuzz(func(t *testing.T, encoding uint8, body []byte) {
		_, err := upload(d, contentEncodings[int(encoding)%len(contentEncodings)], body,
			func(in Input, _ *remotewrite.Request) error {
				require.LessOrEqual(t, len(in.Body), limits.MaxRequestBytes)
				return nil
			})
		if err != nil {
			require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err), "%v", err)
		}
	})
}

func TestConversionsAreCachedPerTenantAndLimits(t *testing.T) {
	limits := permissiveLimits()
	d, _ := newTestDistributor(t, pusherFunc(acceptAll), limits)
	isCached := func(tenantID string) (cached bool) {
		req := httptest.NewRequestWithContext(tenant.WithID(t.Context(), tenantID), http.MethodPost, "/", nil)
		convert := func(in Input, _ *remotewrite.Request) error {
			key := conversioncache.NewKey("test")
			cached = in.Cache.Get(key) != nil
			in.Cache.Put(key, make([]byte, 1000))
			return nil
		}
		_, err := d.WriteHTTP(httptest.NewRecorder(), req, Upload{Convert: convert})
		require.NoError(t, err)
		return cached
	}

	require.False(t, isCached("a"))
	require.True(t, isCached("a"))
	used := d.budget.Used()
	require.Greater(t, used, int64(1000))

	limits.Epoch++
	require.False(t, isCached("a"))
	require.Equal(t, used, d.budget.Used())
	require.False(t, isCached("b"))

	for _, state := range d.tenants.All() {
		state.Evict(0)
	}
	require.Zero(t, d.budget.Used(), "a full budget is left to the references")
}
