package distributor

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/relabel"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

func parseRelabeling(t testing.TB, text string) []*relabel.Config {
	v := tenant.DefaultValues()
	v.MetricRelabelConfigs = tenant.RelabelConfigs(text)
	require.NoError(t, v.Validate())
	return tenant.StaticLimits(v).For("t").MetricRelabelConfigs
}

// relabel changes the limit metric_relabel_configs as a reload does.
func (f *haFixture) relabel(rules ...string) {
	f.limits.MetricRelabelConfigs = parseRelabeling(f.t, "["+strings.Join(rules, ",")+"]")
	f.limits.Epoch++
}

func (f *haFixture) merges() int {
	return int(testutil.ToFloat64(f.metrics.warnings.WithLabelValues(ingesterapi.WarningMergedStreams)))
}

func TestRelabelingEqualsPrometheus(t *testing.T) {
	rules := []string{
		`{action: drop, source_labels: [a], regex: x}`, `{action: keep, source_labels: [a, b], regex: ".+;.*"}`,
		`{action: dropequal, source_labels: [a], target_label: b}`, `{action: labeldrop, regex: "a|c"}`,
		`{action: keepequal, source_labels: [b], target_label: c}`, `{action: labelkeep, regex: "__name__|b"}`,
		`{action: labelmap, regex: "([ab])", replacement: "A_$1"}`, `{target_label: a, replacement: z}`,
		`{action: uppercase, source_labels: [c], target_label: b}`, `{source_labels: [c], target_label: a}`,
		`{action: hashmod, source_labels: [a], target_label: c, modulus: 3}`,
		`{source_labels: [a], regex: x, target_label: __name__, replacement: ""}`,
		`{source_labels: [b], target_label: __name__, replacement: "m_$1"}`,
	}
	runHA(t, func(t *testing.T, f *haFixture) {
		rnd := rand.New(rand.NewPCG(1, 2))
		pick := func(from ...string) string { return from[rnd.IntN(len(from))] }
		for range 300 {
			f.relabel(pick(rules...), pick(rules...), pick(rules...))
			pairs := []string{"c", pick("", "x"), "__name__", "m", "b", pick("", "x", "y"), "a", pick("", "x", "y")}
			b := labels.NewBuilder(labels.FromStrings(pairs...))
			keep := relabel.ProcessBuilder(b, f.limits.MetricRelabelConfigs...)
			var want []string
			if keep && b.Get("__name__") != "" {
				want = []string{b.Labels().String() + " 1"}
			}
			for range 2 {
				w := f.send(currentSeries(pairs...))
				require.Equal(t, keep && want == nil, w.Code >= 300, w.Body.String())
				require.Equal(t, want, f.take())
			}
		}
		require.Equal(t, 300.0, testutil.ToFloat64(f.metrics.misses), "each series is relabeled once per version")
		require.Positive(t, testutil.ToFloat64(f.metrics.listed))
		require.Zero(t, f.merges())
	})
}

func TestRelabelingRunsBetweenHALabelsAndValidation(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.MaxLabelValueLength = 10
		f.dropSeries(`{owner="t", env="dev"}`)
		f.relabel(`{action: labeldrop, regex: "cluster|__replica__|junk"}`,
			`{source_labels: [__meta_tenant_id], target_label: owner}`)
		junk := currentSeries("__name__", "n", "junk", strings.Repeat("\xff", 100), "__meta_tenant_id", "forged")
		f.requireStored([]string{`{__name__="n", owner="t"} 1`}, junk, currentSeries("__name__", "n", "env", "dev"))

		for _, replicas := range []string{"ab", "ba", "ab", "ba"} {
			f.requireStored([]string{`{__name__="m", owner="t"} 1`}, haSeries("prod", replicas[:1], 1))
			f.requireStored(nil, haSeries("prod", replicas[1:], 2))
			time.Sleep(time.Minute)
		}
		require.Zero(t, f.merges(), "the replicas of a pair are one writer")
		require.Equal(t, http.StatusBadRequest, f.send(haSeries("\xff", "a", 1)).Code)
	})
}

func TestResentLabelsUseTheRulesOfTheirReference(t *testing.T) {
	runHA(t, func(_ *testing.T, f *haFixture) {
		f.relabel(`{target_label: v, replacement: old}`)
		f.requireStored([]string{`{__name__="m", v="old"} 1`}, currentSeries("__name__", "m"))
		f.pusher = pusherFunc(func(_ context.Context, _ string, _ *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			f.relabel(`{target_label: v, replacement: new}`)
			f.pusher, r.TSDBEpoch, r.Stale, r.Refs = pusherFunc(f.record), 7, []int{0}, []uint64{0}
			return nil
		})
		f.requireStored([]string{`{__name__="m", v="old"} 1`}, currentSeries("__name__", "m"))
		f.requireStored([]string{`{__name__="m", v="new"} 1`}, currentSeries("__name__", "m"))
	})
}

func TestRelabelingRenamesMetadataButNotRuleResults(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.relabel(`{target_label: __name__, replacement: renamed}`)
		w := toFormat2(oneSample("__name__", "m"))
		for _, typ := range []writev2.Metadata_MetricType{1, 2} { // The series is cached in the second round.
			w.Timeseries[0].Metadata.Type = typ
			post(t, f.Distributor, w)
			require.Equal(t, []string{`{__name__="renamed"} 1`, "metadata renamed"}, f.take())
		}

		f.requireStored([]string{`{__name__="renamed"} 1`}, currentSeries("__name__", "m"))
		_, err := f.WriteRuleResults(t.Context(), "t", func(r *remotewrite.Request) error {
			return r.AddSample(&remotewrite.Sample{Labels: labels.FromStrings("__name__", "m"), T: 1, V: 1})
		})
		require.NoError(t, err)
		require.Equal(t, []string{`{__name__="m"} 1`}, f.take())
	})
}

func TestRelabelingBoundsItsInput(t *testing.T) {
	many := []string{"__name__", "m"}
	for i := range maxRelabelInputNames {
		many = append(many, "l"+strconv.Itoa(i), "v")
	}
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.MaxRequestBytes = 2 * maxRelabelInputBytes
		f.relabel(strings.Repeat(`{action: uppercase, source_labels: [a, a], target_label: a},`, 24))
		for want, pairs := range map[string][]string{
			"257 labels before relabeling": many,
			"bytes before relabeling":      {"__name__", strings.Repeat("m", maxRelabelInputBytes)},
			"relabeling reads at least":    {"__name__", "m", "a", "x"},
			"duplicate label":              {"__name__", "m", "a", "x", "a", "y"},
			"has no name":                  {"__name__", "m", "", "x"},
		} {
			w := f.send(currentSeries(pairs...))
			require.Equal(t, 4, w.Code/100)
			require.Contains(t, w.Body.String(), want)
		}
	})
}

func TestMergedSeriesAreReported(t *testing.T) {
	// A word is a request. A sample is a pod and a second. The pod "-" has no label, and "A" is a stale marker of "a".
	for requests, want := range map[string]int{
		"a1b1 a2b2 a3b3 a4b4":     4,
		"a1 -1":                   1,
		"a1a3 b2":                 1,
		"a1 b2 a3 b4 a5":          2,
		"a1 b2 c3 d4 a5 b6":       1,
		"a4 b1 a5 b2 a6 b5 a7":    1, // One client lags.
		"a1 a1 a2 b3 b4 c5 d6 e7": 0,
		"a1 b2 a3 a4":             0, // A rollback.
		"a1 b3 a2 b4 b5":          0, // The last sample of a is late.
		"a1 b2A2 b3 a4B4 a5":      0,
		"a1 b2A2 a3B3 b4A4":       1, // Stale markers do not excuse turns, because cached series are not inspected.
	} {
		runHA(t, func(t *testing.T, f *haFixture) {
			f.relabel(`{action: labeldrop, regex: pod}`)
			for request := range strings.FieldsSeq(requests) {
				var series []prompb.TimeSeries
				for i := 0; i < len(request); i += 2 {
					pod := strings.Trim(request[i:i+1], "-")
					s := currentSeries("__name__", "m", "pod", strings.ToLower(pod))
					s.Samples[0].Timestamp += 1000 * int64(request[i+1]-'0')
					if pod != strings.ToLower(pod) {
						s.Samples[0].Value = math.Float64frombits(value.StaleNaN)
					}
					series = append(series, s)
				}
				require.Less(t, f.send(series...).Code, 300)
			}
			require.Equal(t, want, f.merges(), requests)
			require.Equal(t, want > 0, f.CheckEvents("merged streams") != nil)
		})
	}
}

func TestOwnersLeaveWithTheirSeries(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.relabel(`{target_label: a, replacement: b}`)
		for _, free := range []func(*tenantState){
			(*tenantState).Clear,
			func(s *tenantState) { s.Evict(uint32(time.Now().Add(time.Hour).Unix() / 60)) },
		} {
			for i := range 200 {
				f.send(currentSeries("__name__", fmt.Sprint("m", i)))
			}
			require.Greater(t, f.budget.Used(), int64(200*(ownerBytes+entryBytes)))
			free(f.tenants.All()[0])
			require.Zero(t, f.budget.Used())
		}
	})
}

func TestMergeIsReportedAfterHAFailback(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.relabel(`{action: labeldrop, regex: pod}`)
		for s := range strings.FieldsSeq("Aa Ba Aa Ab Aa Ab") { // A word is a replica and a pod.
			require.Zero(t, f.merges())
			f.send(currentSeries("__name__", "m", "cluster", "prod", "__replica__", s[:1], "pod", s[1:]))
			time.Sleep(time.Minute)
		}
		require.Equal(t, 1, f.merges())
	})
}

func TestDroppedSamplesDoNotPayForRelabeling(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.IngestionRate, f.limits.IngestionBurstSize = 1, 100
		f.relabel(strings.Repeat(`{action: lowercase, source_labels: [a], target_label: b},`, 20) +
			`{action: drop, source_labels: [__name__], regex: m}`)
		s := currentSeries("__name__", "m", "a", strings.Repeat("x", 50_000))
		s.Samples = slices.Repeat(s.Samples, 1000)
		require.Less(t, f.send(s).Code, 300)
		require.Equal(t, http.StatusServiceUnavailable, f.send(s).Code)
	})
}

func TestRequestFromBeforeAReloadKeepsTheCache(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		for _, f.limits.Epoch = range []uint64{2, 1, 2} {
			f.requireStored([]string{`{__name__="m"} 1`}, currentSeries("__name__", "m"))
		}
		require.Equal(t, 1.0, testutil.ToFloat64(f.metrics.hits))
	})
}

func TestFiltersChangeNoLabel(t *testing.T) {
	runHA(t, func(_ *testing.T, f *haFixture) {
		f.relabel(`{action: drop, source_labels: [a], regex: x}`)
		f.requireStored([]string{`{__meta_tenant_id="b", __name__="m"} 1`},
			currentSeries("__name__", "m", tenantLabel, "b"))
	})
}

func TestRepeatedSymbolDoesNotMultiplyRelabeling(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.MaxRequestBytes = 100 << 20
		f.relabel(`{action: drop, source_labels: [a], regex: "x.*"}`)
		var series []prompb.TimeSeries
		for i := range 100 {
			series = append(series, currentSeries("__name__", fmt.Sprint("m", i), "a", strings.Repeat("x", 64<<10)))
		}
		response := f.send(series...)
		if f.format == format1 { // The body holds every copy.
			require.Equal(t, http.StatusOK, response.Code)
			return
		}
		require.Equal(t, http.StatusRequestEntityTooLarge, response.Code)
		require.Contains(t, response.Body.String(), "long labels")
	})
}

func TestRelabelingKeepsTheMarkOfDeltas(t *testing.T) {
	runHA(t, func(_ *testing.T, f *haFixture) {
		f.relabel(`{action: labelkeep, regex: __name__}`)
		f.requireStored([]string{`{__name__="m", __temporality__="delta"} 1`},
			currentSeries("__name__", "m", "__temporality__", "delta", "a", "b"))
	})
}
