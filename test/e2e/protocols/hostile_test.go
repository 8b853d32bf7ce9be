package protocols

import (
	"bytes"
	"encoding/binary"
	"net/http"
	"testing"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor/ingest/otlp"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/otlptest"
)

func gzipped(t *testing.T, body []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(body)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return b.Bytes()
}

// TestHostileBodiesTakeLittleMemory sends bodies that would end the process or exhaust its memory.
func TestHostileBodiesTakeLittleMemory(t *testing.T) {
	t.Parallel()
	server := processtest.Duramen(t, duramenBinary, t.TempDir())
	post := func(name, path string, body []byte, headers ...string) response {
		t.Helper()
		require.NoError(t, server.ResetPeakMemory())
		before, err := server.Usage()
		require.NoError(t, err)
		res := send(t, http.MethodPost, server.URL+path, body,
			append(headers, "Content-Type", "application/x-protobuf")...)
		after, err := server.Usage()
		require.NoError(t, err)
		t.Logf("%s to %s: status %d, peak RSS %d MB (+%d)", name, path, res.status, after.Peak/1e6,
			(after.Peak-before.RSS)/1e6)
		require.Less(t, after.Peak-before.RSS, int64(100e6), "%s to %s", name, path)
		return res
	}

	// Each bomb expands to 1 GiB. It repeats one compressed stream, which both formats allow.
	zeros := make([]byte, 16<<20)
	encoder, err := zstd.NewWriter(nil)
	require.NoError(t, err)
	for encoding, stream := range map[string][]byte{"gzip": gzipped(t, zeros), "zstd": encoder.EncodeAll(zeros, nil)} {
		bomb := bytes.Repeat(stream, 64)
		for _, path := range []string{
			"/v1/metrics", "/api/v1/import/prometheus", "/write", "/api/v2/write", "/metrics/job/a",
		} {
			res := post(encoding+" bomb", path, bomb, "Content-Encoding", encoding)
			require.Equal(t, http.StatusRequestEntityTooLarge, res.status, res.body)
		}
		framed := append(binary.BigEndian.AppendUint32([]byte{1}, uint32(len(bomb))), bomb...)
		res := post(encoding+" bomb", otlp.GRPCPath, framed, "Grpc-Encoding", encoding)
		require.Equal(t, http.StatusRequestEntityTooLarge, res.status, res.body)
	}

	for name, body := range otlptest.HostileBodies() {
		res := post(name, "/v1/metrics", body)
		require.Equal(t, http.StatusBadRequest, res.status, res.body)
	}

	metrics := pmetric.NewMetrics()
	list := otlptest.AddResource(metrics, "service.name", "s", "a", "b")
	otlptest.AddGauge(list, "g", time.Unix(1, 0), 1)
	otlptest.AddGauge(list, "g", time.Now(), 1)
	res := post("points of 1970 and now", "/v1/metrics", otlptest.Encode(t, metrics, false))
	require.Equal(t, http.StatusOK, res.status)
	require.Contains(t, res.body, "1 of 3 samples were discarded")
}
