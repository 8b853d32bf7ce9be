package otlp

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/config"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

func convertWith(t *testing.T, metrics pmetric.Metrics, l limits) (*requesttest.Request, summary) {
	t.Helper()
	r := requesttest.New(64 << 20)
	in := distributor.Input{Body: otlptest.Encode(t, metrics, false), Now: now, MaxTime: now.Add(time.Hour).UnixMilli()}
	s, err := convert(t.Context(), in, false, l.settings(), &r.Request)
	require.NoError(t, err)
	return r, s
}

func TestEveryPrometheusSettingIsALimit(t *testing.T) {
	for field := range reflect.TypeFor[config.OTLPConfig]().Fields() {
		limit, ok := reflect.TypeFor[tenant.Values]().FieldByName("OTLP" + field.Name)
		require.True(t, ok, field.Name)
		require.Equal(t, "otlp_"+strings.TrimSuffix(field.Tag.Get("yaml"), ",omitempty"), limit.Tag.Get("yaml"))
	}
}

// testStream gives access to all parts of the identity of a stream.
type testStream struct {
	resource, point pcommon.Map
	scope           pmetric.ScopeMetrics
	metric          pmetric.Metric
}

func addStream(metrics pmetric.Metrics, second int) testStream {
	list := otlptest.AddResource(metrics, "service.name", "a/b")
	p := otlptest.AddGauge(list, "m.seconds", now.Add(time.Duration(second)*time.Second), 1)
	p.SetStartTimestamp(pcommon.NewTimestampFromTime(now.Add(-time.Hour)))
	p.Attributes().PutStr("k.k", "1")
	rm := metrics.ResourceMetrics().At(metrics.ResourceMetrics().Len() - 1)
	return testStream{rm.Resource().Attributes(), p.Attributes(), rm.ScopeMetrics().At(0), list.At(0)}
}

func TestDistinctStreamsAreDistinctSeries(t *testing.T) {
	changes := []func(testStream){
		func(testStream) {},
		func(s testStream) { s.resource.PutStr("host", "a") },
		func(s testStream) { s.resource.PutStr("host", "b") },
		func(s testStream) { s.resource.PutStr("host", "c"); s.resource.PutStr(instanceAttribute, "") },
		func(s testStream) { s.resource.PutStr("host", "d"); s.resource.PutStr(instanceAttribute, "") },
		func(s testStream) { s.resource.PutStr("host", "a"); s.point.PutStr("instance", "x") },
		func(s testStream) { s.resource.PutStr("host", "b"); s.point.PutStr("instance", "x") },
		func(s testStream) { s.resource.Clear(); s.resource.PutInt("process.pid", 1) },
		func(s testStream) { s.resource.Clear(); s.resource.PutInt("process.pid", 2) },
		func(s testStream) { s.scope.Scope().SetName("b") },
		func(s testStream) { s.scope.Scope().SetVersion("2") },
		func(s testStream) { s.scope.SetSchemaUrl("b") },
		func(s testStream) { s.scope.Scope().Attributes().PutBool("b", true) },
		func(s testStream) { s.point.PutStr("job", "b") },
	}
	metrics := pmetric.NewMetrics()
	for _, change := range changes {
		change(addStream(metrics, 0))
	}
	r, s := convertWith(t, metrics, defaults)
	require.Empty(t, r.Warnings)
	require.Zero(t, s.skipped)
	require.Equal(t, len(changes), strings.Count(strings.Join(r.Lines(t), ""), `__name__="m_seconds"`))
}

// A change of the derived instance would start new series at an upgrade, or at the failover of an HA pair.
func TestDerivedInstanceIsStable(t *testing.T) {
	for _, resource := range []string{"service.name s pod p", "pod p __replica__ a service.name s"} {
		metrics := pmetric.NewMetrics()
		otlptest.AddGauge(otlptest.AddResource(metrics, strings.Fields(resource)...), "m", now, 1)
		for _, line := range mustConvert(t, metrics, defaults).Lines(t)[:2] { // with target_info
			require.Contains(t, line, `instance="5ffb9aa2a04557c5", job="s"`)
		}
	}
}

// The SDKs limit the attributes of a resource or a point to 128.
func TestAllAttributesOfAnSDKAreKept(t *testing.T) {
	metrics := pmetric.NewMetrics()
	s := addStream(metrics, 0)
	for i := range 128 {
		s.resource.PutStr(fmt.Sprint("attribute", i), "v")
	}
	r := mustConvert(t, metrics, defaults)
	require.Empty(t, r.Warnings)
	require.Equal(t, 128, strings.Count(r.Lines(t)[1], "attribute"))
}

func TestMergedStreamsAreReported(t *testing.T) {
	for name, change := range map[string]func(testStream){
		"namespace": func(s testStream) {
			s.resource.PutStr("service.namespace", "a")
			s.resource.PutStr("service.name", "b")
		},
		"name":            func(s testStream) { s.metric.SetName("m_seconds") },
		"non-ASCII name":  func(s testStream) { s.metric.SetName("m.温度.seconds") },
		"unit":            func(s testStream) { s.metric.SetUnit("s") },
		"unit in braces":  func(s testStream) { s.metric.SetUnit("{request}") },
		"attribute key":   func(s testStream) { s.point.Clear(); s.point.PutStr("k_k", "1") },
		"attribute type":  func(s testStream) { s.point.PutInt("k.k", 1) },
		"empty attribute": func(s testStream) { s.point.PutStr("empty", "") },
		"reserved key":    func(s testStream) { s.point.PutStr("__name__", "b") },
		"type": func(s testStream) {
			points := s.metric.Gauge().DataPoints()
			points.MoveAndAppendTo(s.metric.SetEmptySum().DataPoints())
			s.metric.Sum().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for second, skipped := range []int{1, 1, 0} {
				metrics := pmetric.NewMetrics()
				addStream(metrics, 0)
				addStream(metrics, 1)
				change(addStream(metrics, second))
				r, s := convertWith(t, metrics, defaults)
				require.Equal(t, skipped, s.skipped)
				require.Len(t, r.Skipped, skipped)
				require.Len(t, r.Warnings, 1)
				require.Contains(t, r.Warnings[0].Text, "m_seconds")
			}

			first, second := pmetric.NewMetrics(), pmetric.NewMetrics()
			addStream(first, 0)
			change(addStream(second, 1))
			require.NotEqual(t, originOf(t, first).Stream(), originOf(t, second).Stream())
		})
	}
}

func originOf(t *testing.T, metrics pmetric.Metrics) ingesterapi.Origin {
	t.Helper()
	return mustConvert(t, metrics, defaults).Batch.Floats[0].Origin
}

// During an upgrade, distributors of two releases must compute the same origin. So must the replicas of an HA pair.
func TestOriginIsStable(t *testing.T) {
	for _, replica := range []string{"a", "b"} {
		metrics := pmetric.NewMetrics()
		addStream(metrics, 0).resource.PutStr("__replica__", replica)
		require.Equal(t, ingesterapi.Origin(0xa37704be00000000), originOf(t, metrics))
	}
}

func TestRepeatedPointsAreNotReported(t *testing.T) {
	for i := range 20 {
		metrics := pmetric.NewMetrics()
		for _, keys := range [][]string{{"x", "y"}, {"y", "x"}} {
			s := addStream(metrics, i)
			s.resource.PutInt("process.pid", int64(i/2))
			for _, key := range keys {
				s.point.PutStr(key, key)
			}
		}
		r, _ := convertWith(t, metrics, defaults)
		require.Empty(t, r.Warnings)
		require.Empty(t, r.Skipped)
		require.Len(t, r.Batch.Floats, 3, "target_info must not be repeated")
	}
}

func TestEqualDeltasInOneMillisecondAreReported(t *testing.T) {
	metrics := pmetric.NewMetrics()
	list := otlptest.AddResource(metrics)
	for i := range time.Duration(5) {
		otlptest.AddDelta(list, "d", now.Add(i), now.Add(i+1), 1)
	}
	r, s := convertWith(t, metrics, withStarts)
	require.Len(t, r.Batch.Floats, 1)
	require.Equal(t, 4, s.rejectedPoints(nil))
}

// The test also fails if an update of Prometheus changes the samples that a point becomes.
func TestEachPointIsCountedOnce(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		metrics := otlptest.Random(rand.New(rand.NewPCG(seed, 0)), 0, now)
		list := otlptest.AddResource(metrics)
		otlptest.AddGauge(list, "", now, 1)
		otlptest.AddGauge(list, "s.count", now, 0)
		m := list.AppendEmpty()
		m.SetName("s") // Its sum is added before its count collides with the gauge.
		m.SetEmptySummary().DataPoints().AppendEmpty().SetTimestamp(pcommon.NewTimestampFromTime(now))

		r, s := convertWith(t, metrics, limits{strategy: defaults.strategy, nhcb: seed%2 == 0})
		var all, infos []int32
		for i, line := range r.Lines(t)[:len(r.Batch.Series)] {
			all = append(all, int32(i))
			if strings.Contains(line, "target_info") {
				infos = append(infos, int32(i))
			}
		}
		require.Equal(t, 2, s.rejectedPoints(infos))
		require.Equal(t, metrics.DataPointCount(), s.rejectedPoints(all))
	}
}

func TestHALabelsOfResources(t *testing.T) {
	l := defaults
	l.change = func(v *tenant.Values) { v.HAReplicaLabel, v.OTLPDeriveInstance = "ha_replica", false }
	for _, c := range []struct{ resource, point, want string }{
		{"cluster c ha.replica r", "", `, cluster="c", ha_replica="r"`},
		{"cluster c", "ha_replica r", `, cluster="c", ha_replica="r"`},
		{"ha_replica r", "cluster c", `, cluster="c", ha_replica="r"`},
		{"cluster c ha.replica r", "ha_replica own", `, cluster="c", ha_replica="own"`},
		{"cluster c ha.replica r", "cluster own", `, cluster="own", ha_replica="r"`},
		{"ha_replica r", "", `, ha_replica="r"`},
		{"cluster c", "", ""},
	} {
		metrics := pmetric.NewMetrics()
		p := otlptest.AddGauge(otlptest.AddResource(metrics, strings.Fields(c.resource)...), "m", now, 1)
		if key, value, ok := strings.Cut(c.point, " "); ok {
			p.Attributes().PutStr(key, value)
		}
		require.Equal(t, `{__name__="m"`+c.want+"} 1 @1000000000", mustConvert(t, metrics, l).Lines(t)[0], c)
	}
}

func TestShortenedAttributesStayDifferent(t *testing.T) {
	metrics := pmetric.NewMetrics()
	for i := range 2 {
		addStream(metrics, 0).resource.PutStr("args", fmt.Sprint(strings.Repeat("é", 5000), i))
	}
	l := limits{strategy: defaults.strategy, promoted: []string{"args"}}
	r := mustConvert(t, metrics, l)
	require.Len(t, r.Batch.Floats, 4)
	require.Regexp(t, `args="é+\.\.\.[0-9a-f]{16}"`, r.Lines(t)[0])

	l.change = func(v *tenant.Values) { v.OTLPDropResourceAttributes = "args" }
	r = mustConvert(t, metrics, l)
	require.Len(t, r.Batch.Floats, 1)
	require.Equal(t, ingesterapi.WarningMergedStreams, r.Warnings[0].Reason)
}

func TestPromotedScopesAreBounded(t *testing.T) {
	metrics := pmetric.NewMetrics()
	addStream(metrics, 0).scope.Scope().SetName(strings.Repeat("x", maxTextBytes+1))
	addStream(metrics, 1).scope.Scope().Attributes().PutStr("k", strings.Repeat("x", maxTextBytes))
	l := defaults
	require.Equal(t, 2, mustConvert(t, metrics, l).Skipped[0].Samples)
	l.change = func(v *tenant.Values) { v.OTLPPromoteScopeMetadata = false }
	require.Empty(t, mustConvert(t, metrics, l).Skipped)
}

func TestPointsInUnknownFieldsCauseAWarning(t *testing.T) {
	const (
		known = `{"name":"timeUnixNano","future":1,"gauge":{"dataPoints":[` +
			`{"timeUnixNano":"1","asInt":"1","exemplars":[{"timeUnixNano":"1","asInt":"1"}]}]}}`
		unknown = `{"gauge":{"datapoints":[{"timeUnixNano":"1"}]}}`
	)
	for metrics, warnings := range map[string]int{
		known:                 0,
		unknown:               1,
		known + "," + unknown: 1,
		known + `,{"intSum":{"data_points":[{"time_unix_nano" :1}]}}`: 1,
		`{"name":"m","summary":{"dataPoints":[{"timeUnixNano":1}]}}`:  0,
	} {
		r := requesttest.New(64 << 20)
		in := distributor.Input{Body: []byte(`{"resourceMetrics":[{"scopeMetrics":[{"metrics":[` + metrics + `]}]}]}`)}
		_, err := convert(t.Context(), in, true, defaults.settings(), &r.Request)
		require.NoError(t, err)
		require.Len(t, r.Warnings, warnings, metrics)
	}
}
