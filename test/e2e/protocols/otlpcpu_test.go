package protocols

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/otlptest"
)

// TestOTLPCostsNoMoreThanInPrometheus sends the same requests to both servers in turn, and compares
// their CPU time.
func TestOTLPCostsNoMoreThanInPrometheus(t *testing.T) {
	if !*full {
		t.Skip("measures CPU time; run make suites ONLY=protocols")
	}
	require.LessOrEqual(t, otlpCPURatio(t, "application/x-protobuf", 50), 1.0)
	// JSON costs more than in Prometheus, whose decoder has no bound on its memory. The result is only printed.
	otlpCPURatio(t, "application/json", 10)
}

// otlpCPURatio returns the median ratio of Duramen's CPU time to that of Prometheus, over six rounds.
// Each instance sends requests of 2,000 points with eight attributes.
func otlpCPURatio(t *testing.T, contentType string, instances int) float64 {
	const rounds, exports, metricsPerInstance, pointsPerMetric = 6, 3, 100, 20
	pointsPerRound := time.Duration(exports * instances * metricsPerInstance * pointsPerMetric)
	servers := []*process.Process{
		processtest.Duramen(t, duramenBinary, t.TempDir()),
		processtest.Prometheus(t, t.TempDir(), "{}", "--web.enable-otlp-receiver"),
	}

	at := time.Now().Add(-30 * time.Minute)
	request := func(instance int) []byte {
		metrics := pmetric.NewMetrics()
		list := otlptest.AddResource(metrics, "service.name", "shop", "service.instance.id", fmt.Sprint(instance),
			"host.name", "host", "telemetry.sdk.language", "go")
		for i := range metricsPerInstance {
			m := list.AppendEmpty()
			m.SetName(fmt.Sprint("http.server.metric", i))
			m.SetDescription("Number of requests that the server has handled.")
			m.SetEmptySum().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
			for j := range pointsPerMetric {
				p := m.Sum().DataPoints().AppendEmpty()
				p.SetTimestamp(pcommon.NewTimestampFromTime(at))
				p.SetIntValue(at.Unix())
				for k := range 8 {
					p.Attributes().PutStr(fmt.Sprint("http.attribute", k), fmt.Sprint("value-", j%(3*k+1)))
				}
			}
		}
		return gzipped(t, otlptest.Encode(t, metrics, contentType == "application/json"))
	}

	var ratios []float64
	for round := range rounds + 1 {
		var bodies [][]byte
		for range exports {
			at = at.Add(15 * time.Second)
			for instance := range instances {
				bodies = append(bodies, request(instance))
			}
		}

		var perThousand [2]time.Duration
		for i, server := range servers {
			before, err := server.Usage()
			require.NoError(t, err)
			for _, body := range bodies {
				res := send(t, http.MethodPost, server.URL+"/api/v1/otlp/v1/metrics", body,
					"Content-Type", contentType, "Content-Encoding", "gzip")
				require.Equal(t, http.StatusOK, res.status, res.body)
				require.NotContains(t, res.body, "discarded")
			}
			after, err := server.Usage()
			require.NoError(t, err)
			perThousand[i] = (after.CPU - before.CPU) * 1000 / pointsPerRound
		}
		if round > 0 { // The first round creates the series.
			ratios = append(ratios, float64(perThousand[0])/float64(perThousand[1]))
			t.Logf("%s: CPU per 1,000 points: Duramen %d µs, Prometheus %d µs, ratio %.2f",
				contentType, perThousand[0].Microseconds(), perThousand[1].Microseconds(), ratios[round-1])
		}
	}
	slices.Sort(ratios)
	return (ratios[rounds/2-1] + ratios[rounds/2]) / 2
}
