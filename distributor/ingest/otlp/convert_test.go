package otlp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
	collectormetrics "go.opentelemetry.io/proto/otlp/collector/metrics/v1"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/ingesttest"
	"github.com/duramendb/duramen/distributor/ingest/protocost"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

var now = time.UnixMilli(1_000_000_000)

// limits holds the differences from the default limits.
type limits struct {
	strategy     string
	promoted     []string
	nhcb, starts bool
	change       func(*tenant.Values)
}

func (l limits) settings() *settings {
	v := tenant.DefaultValues()
	v.OTLPTranslationStrategy = l.strategy
	v.OTLPPromoteResourceAttributes = tenant.NameList(strings.Join(l.promoted, ","))
	v.OTLPConvertHistogramsToNHCB = l.nhcb
	v.StartTimestamps = l.starts
	if l.change != nil {
		l.change(&v)
	}
	return settingsOf(tenant.StaticLimits(v).For(""))
}

var (
	defaults   = limits{strategy: "UnderscoreEscapingWithSuffixes"}
	withStarts = limits{strategy: defaults.strategy, starts: true}
)

func convertBody(body []byte, isJSON bool, l limits) (*requesttest.Request, error) {
	r := requesttest.New(64 << 20)
	in := distributor.Input{Body: body, MaxTime: now.Add(time.Minute).UnixMilli()}
	_, err := convert(context.Background(), in, isJSON, l.settings(), &r.Request)
	return r, err
}

func mustConvert(t *testing.T, metrics pmetric.Metrics, l limits) *requesttest.Request {
	t.Helper()
	r, err := convertBody(otlptest.Encode(t, metrics, false), false, l)
	require.NoError(t, err)
	return r
}

func TestConvertsNamesExemplarsAndMetadata(t *testing.T) {
	metrics := pmetric.NewMetrics()
	for _, instance := range []string{"1", "2"} {
		list := otlptest.AddResource(metrics, "service.name", "s", "service.instance.id", instance, "k8s.pod", "p")
		e := otlptest.AddDelta(list, "sent.data", now.Add(-time.Second), now, 5).Exemplars().AppendEmpty()
		e.SetIntValue(2)
		e.SetSpanID(pcommon.SpanID{7: 1})
		list.At(0).Sum().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
		list.At(0).SetUnit("By")
		list.At(0).SetDescription("Sent.")
	}

	r := mustConvert(t, metrics, defaults)
	require.Equal(t, []string{
		`{__name__="sent_data_bytes_total", instance="1", job="s"} 5 @999999000..1000000000`,
		`exemplar {span_id="0000000000000001"} 2 @1000000000`,
		`{__name__="target_info", instance="1", job="s", k8s_pod="p"} 1 @1000000000`,
		`{__name__="sent_data_bytes_total", instance="2", job="s"} 5 @999999000..1000000000`,
		`exemplar {span_id="0000000000000001"} 2 @1000000000`,
		`{__name__="target_info", instance="2", job="s", k8s_pod="p"} 1 @1000000000`,
		`metadata sent_data_bytes_total type=1 help="Sent." unit="bytes"`,
		`metadata target_info type=2 help="Target metadata" unit=""`,
	}, r.Lines(t))

	r = mustConvert(t, metrics, limits{strategy: "NoTranslation", promoted: []string{"k8s.pod"}, starts: true})
	require.Equal(t, `{__name__="sent.data", instance="1", job="s", "k8s.pod"="p"} 5 @999999000..1000000000`,
		r.Lines(t)[0])
}

func TestDeltas(t *testing.T) {
	metrics := pmetric.NewMetrics()
	list := otlptest.AddResource(metrics)
	otlptest.AddDelta(list, "a", now.Add(-time.Second), now, 1)
	otlptest.AddDelta(list, "instant", now, now.Add(time.Microsecond), 2)
	otlptest.AddDelta(list, "unknown", time.Unix(0, 0), now, 3)
	otlptest.AddDelta(list, "reversed", now.Add(time.Second), now, 4)

	r := mustConvert(t, metrics, withStarts)
	const marked = `_total", __temporality__="delta"} `
	require.Equal(t, []string{
		`{__name__="a` + marked + "1 @999999000..1000000000",
		`{__name__="instant` + marked + "2 @999999999..1000000000",
		`{__name__="unknown` + marked + "3 @999999999..1000000000",
		`{__name__="reversed` + marked + "4 @999999999..1000000000",
	}, r.Lines(t)[:4])
	require.Len(t, r.Batch.Floats, 4)
	require.Empty(t, r.Skipped)

	l := defaults
	l.change = func(v *tenant.Values) { v.OTLPLabelNamePreserveMultipleUnderscores = false }
	for _, l := range []limits{defaults, l} {
		r = mustConvert(t, metrics, l)
		require.Equal(t, `{__name__="a`+marked+"1 @1000000000", r.Lines(t)[0])
		require.Empty(t, r.Skipped)
	}
}

func TestBadPointDoesNotAffectOthers(t *testing.T) {
	type point = pmetric.NumberDataPoint
	at := func(d time.Duration) func(point) {
		return func(p point) { p.SetTimestamp(pcommon.NewTimestampFromTime(now.Add(d))) }
	}
	attribute := func(key, value string) func(point) { return func(p point) { p.Attributes().PutStr(key, value) } }
	for want, damage := range map[string]func(point){
		"has no timestamp":        func(p point) { p.SetTimestamp(0) },
		"creation_grace_period":   at(time.Minute + time.Millisecond),
		"allows is":               func(p point) { p.SetTimestamp(1<<63 + 1) },
		"more than a day older":   at(-11 * 24 * time.Hour),
		`attribute "" of`:         attribute("", "x"),
		`attribute "." of`:        attribute(".", "x"),
		`attribute "..name.." of`: attribute("..name..", "x"),
		"more than 262144 bytes":  attribute("a", strings.Repeat("x", maxTextBytes)),
		"more than 256 attributes": func(p point) {
			for i := range maxAttributes + 1 {
				p.Attributes().PutInt(fmt.Sprint("a", i), 1)
			}
		},
		"has no value": func(p point) {
			pmetric.NewNumberDataPoint().CopyTo(p)
			at(0)(p)
		},
	} {
		t.Run(want, func(t *testing.T) {
			metrics := pmetric.NewMetrics()
			list := otlptest.AddResource(metrics, "service.name", "s", "host", "h")
			bad := otlptest.AddGauge(list, "g", now, 1)
			bad.CopyTo(list.At(0).Gauge().DataPoints().AppendEmpty())
			damage(list.At(0).Gauge().DataPoints().At(0))

			r := mustConvert(t, metrics, defaults)
			require.Len(t, r.Batch.Floats, 2, "the valid point and one sample of target_info")
			require.Len(t, r.Skipped, 1)
			require.Equal(t, 1, r.Skipped[0].Samples)
			require.Contains(t, r.Skipped[0].Example, want)
		})
	}
}

func TestBadMetricDoesNotAffectOthers(t *testing.T) {
	metrics := pmetric.NewMetrics()
	otlptest.AddGauge(otlptest.AddResource(metrics, "", "resource with an empty key"), "g", now, 1)
	list := otlptest.AddResource(metrics)
	otlptest.AddGauge(list, "", now, 1)
	otlptest.AddGauge(list, "...", now, 1)
	otlptest.AddDelta(list, "no.temporality", now, now, 1)
	list.At(2).Sum().SetAggregationTemporality(pmetric.AggregationTemporalityUnspecified)
	coarse := list.AppendEmpty()
	coarse.SetName("coarse")
	coarse.SetEmptyExponentialHistogram().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
	p := coarse.ExponentialHistogram().DataPoints().AppendEmpty()
	p.SetTimestamp(pcommon.NewTimestampFromTime(now))
	p.SetScale(-5)
	list.AppendEmpty().SetName("no.type")
	otlptest.AddDelta(list, "bad.exemplar", now.Add(-time.Second), now, 1).Exemplars().AppendEmpty()

	r := mustConvert(t, metrics, withStarts)
	require.Equal(t, `{__name__="bad_exemplar_total", __temporality__="delta"} 1 @999999000..1000000000`,
		r.Lines(t)[0])
	require.Len(t, r.Batch.Series, 1)
	require.Equal(t, 5, r.Skipped[0].Samples)
}

func TestJSONEqualsProtobuf(t *testing.T) {
	for seed := range testseed.Each(t, 10) {
		metrics := otlptest.Random(rand.New(rand.NewPCG(seed, 0)), 0, now)
		fromJSON, err := convertBody(otlptest.Encode(t, metrics, true), true, defaults)
		require.NoError(t, err)
		require.Empty(t, fromJSON.Skipped)
		require.Equal(t, mustConvert(t, metrics, defaults).Lines(t), fromJSON.Lines(t))
	}
}

func TestJSONHasHexadecimalIDs(t *testing.T) {
	const body = `{"resourceMetrics":[{"unknown":[{}],"scopeMetrics":[{"metrics":[{"name":"m","sum":{
		"aggregationTemporality":2,"dataPoints":[{"timeUnixNano":1e9,"asInt":"1","exemplars":[
			{"asDouble":2,"traceId":"5B8EFFF798038103D269B633813FC60C","spanId":%q}]}]}}]}]}]}`
	r, err := convertBody(fmt.Appendf(nil, body, "eee19b7ec3c1b174"), true, defaults)
	require.NoError(t, err)
	require.Contains(t, r.Lines(t),
		`exemplar {span_id="eee19b7ec3c1b174", trace_id="5b8efff798038103d269b633813fc60c"} 2 @1000`)

	for _, id := range []string{"xxxxxxxxxxxxxxxx", "eee1", "eee19b7ec3c1b17"} {
		_, err = convertBody(fmt.Appendf(nil, body, id), true, defaults)
		require.Equal(t, errkind.Invalid, errkind.Of(err), id)
	}
}

func TestHostileBodies(t *testing.T) {
	check := func(name string, body []byte, isJSON bool) {
		allocated := requesttest.Allocated(func() {
			_, err := convertBody(body, isJSON, defaults)
			require.Equal(t, errkind.Invalid, errkind.Of(err), "%s: %v", name, err)
		})
		require.Less(t, allocated, 1<<20, name)
	}
	for name, body := range otlptest.HostileBodies() {
		check(name, body, false)
	}

	const attribute, array = `{"resourceMetrics":[{"resource":{"attributes":[{"value":`, `{"arrayValue":{"values":[`
	for name, body := range map[string]string{
		"unfinished JSON arrays": attribute + strings.Repeat(array, 1_000_000),
		"nested JSON arrays":     attribute + strings.Repeat(array, 100) + strings.Repeat("]}}", 100) + "}]}}]}",
		"empty JSON objects":     `{"resourceMetrics":[{}` + strings.Repeat(",{}", 300_000) + "]}",
		"long JSON value":        `{"resourceMetrics":"` + strings.Repeat("x", 2<<20) + `"}`,
		// After a value of the wrong type, the decoder of pdata continues and adds an element for each comma.
		"JSON in a string":   `{"resourceMetrics":["` + strings.Repeat(",}", 20_000) + `"]}`,
		"numbers as objects": `{"resourceMetrics":[0` + strings.Repeat(",0", 300_000) + "]}",
	} {
		check(name, []byte(body), true)
	}
}

// The conversion compares the metadata of each sample with that of the previous sample. The comparison
// must not read a long description again for each sample.
func TestEqualDescriptionsAreComparedOnce(t *testing.T) {
	a := &conversion{request: &requesttest.New(1 << 20).Request, families: map[family]bool{}}
	for range 2 {
		opts := storage.AOptions{MetricFamilyName: "m", Metadata: metadata.Metadata{Help: strings.Repeat("x", 100)}}
		require.NoError(t, a.addFamily(family{opts.MetricFamilyName, opts.Metadata}))
		require.Same(t, unsafe.StringData(opts.Metadata.Help), unsafe.StringData(a.last.metadata.Help))
	}
	require.Len(t, a.request.Metadata, 1)
}

// Each resource of a few bytes produces a day of target_info samples.
func TestExpansionStopsAtMemoryLimit(t *testing.T) {
	metrics := pmetric.NewMetrics()
	for i := range 5000 {
		list := otlptest.AddResource(metrics, "service.name", fmt.Sprint(i), "a", "b")
		otlptest.AddGauge(list, "g", now.Add(-23*time.Hour), 1)
		otlptest.AddGauge(list, "g", now, 1)
	}
	r, err := convertBody(otlptest.Encode(t, metrics, false), false, defaults)
	require.Equal(t, errkind.TooLarge, errkind.Of(err))
	require.Less(t, len(r.Batch.Floats), 500_000)
}

func TestEstimateCoversDecodedSize(t *testing.T) {
	metrics, rng := pmetric.NewMetrics(), rand.New(rand.NewPCG(1, 1))
	for i := range 200 {
		otlptest.Random(rng, i, now).ResourceMetrics().MoveAndAppendTo(metrics.ResourceMetrics())
	}
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	for _, isJSON := range []bool{false, true} {
		body, r := otlptest.Encode(t, metrics, isJSON), requesttest.New(1<<30)
		runtime.GC() // The second collection empties the pool that holds the encoder's buffer.
		before := heap()
		message := body
		if isJSON {
			var err error
			message, err = newTranscoder(&r.Request).transcode(body)
			require.NoError(t, err)
		}
		decoded, err := decode(message, &r.Request)
		require.NoError(t, err)
		used := heap() - before
		runtime.KeepAlive([]any{decoded, body, message, metrics})
		t.Logf("JSON: %t, body: %d, decoded: %d, charged: %d", isJSON, len(body), used, r.Charged)
		require.Less(t, used, r.Charged)
		require.Less(t, r.Charged, 10*used, "the estimate must not reject ordinary requests")
	}
}

// A nested message that requestType lacks would escape the limits on nesting and memory.
func TestRequestTypeHasAllMessages(t *testing.T) {
	seen := map[*protocost.Type]protoreflect.FullName{}
	var check func(protoreflect.MessageDescriptor, *protocost.Type)
	check = func(message protoreflect.MessageDescriptor, described *protocost.Type) {
		if seen[described] == message.FullName() {
			return
		}
		seen[described] = message.FullName()
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			if field.Message() == nil && (!field.IsList() || field.Kind() != protoreflect.Uint64Kind) {
				continue
			}
			require.Less(t, int(field.Number()), len(described.Fields), field.FullName())
			nested := described.Fields[field.Number()]
			require.NotNil(t, nested, field.FullName())
			require.Equal(t, field.Message() == nil, nested.Varints, field.FullName())
			if field.Message() != nil {
				check(field.Message(), nested)
			}
		}
	}
	check(new(collectormetrics.ExportMetricsServiceRequest).ProtoReflect().Descriptor(), requestType)
}

func FuzzConvert(f *testing.F) {
	for seed := range uint64(8) {
		metrics := otlptest.Random(rand.New(rand.NewPCG(seed, 0)), 0, now)
		first := pmetric.NewMetrics()
		list := otlptest.AddResource(first, "service.name", "s", "a.b", "c")
		metrics.ResourceMetrics().At(0).ScopeMetrics().At(0).Metrics().At(0).CopyTo(list.AppendEmpty())
		otlptest.AddDelta(list, "d", now.Add(-time.Second), now, 1).Exemplars().AppendEmpty().SetIntValue(1)
		f.Add(uint8(seed), otlptest.Encode(f, first, seed&1 == 1))
	}
	f.Fuzz(func(t *testing.T, options uint8, body []byte) {
		l := limits{defaults.strategy, []string{"a.b"}, options&2 != 0, options&4 != 0, nil}
		l.change = func(v *tenant.Values) {
			v.OTLPPromoteScopeMetadata = options&16 != 0
			v.OTLPLabelNameUnderscoreSanitization = options&32 == 0
			v.OTLPLabelNamePreserveMultipleUnderscores = options&64 == 0
		}
		if options&8 != 0 {
			l.strategy = "NoTranslation"
		}
		if _, err := convertBody(body, options&1 == 1, l); err != nil {
			require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err), "%v", err)
			require.NotContains(t, err.Error(), "convert OTLP request", "the filter must remove all bad points")
		}
	})
}

func BenchmarkConvert(b *testing.B) {
	metrics := pmetric.NewMetrics()
	for r := range 10 {
		list := otlptest.AddResource(metrics, "service.name", "shop", instanceAttribute, fmt.Sprint(r), "host", "h")
		for m := range 20 {
			first := otlptest.AddGauge(list, fmt.Sprint("http.server.m", m), now, 1)
			for _, key := range []string{"http.method", "http.route", "url.scheme", "server.address"} {
				first.Attributes().PutStr(key, "some value")
			}
			for i := range 9 {
				p := list.At(m).Gauge().DataPoints().AppendEmpty()
				first.CopyTo(p)
				p.Attributes().PutStr("http.route", fmt.Sprint(i))
			}
		}
	}
	body := otlptest.Encode(b, metrics, false)
	for _, c := range []struct {
		name  string
		cache conversioncache.Handle
	}{
		{"no cache", conversioncache.Handle{}},
		{"only misses", ingesttest.NewCache(0)},
		{"few misses", ingesttest.NewCache(720 << 10)},
		{"only hits", ingesttest.NewCache(1 << 30)},
	} {
		b.Run(c.name, func(b *testing.B) {
			r, s := requesttest.New(1<<30), defaults.settings()
			in := distributor.Input{Body: body, MaxTime: now.UnixMilli(), Cache: c.cache}
			begin := cputime.Used()
			for b.Loop() {
				r.Reset(r.Buf[:0], 1<<30, r)
				_, err := convert(b.Context(), in, false, s, &r.Request)
				require.NoError(b, err)
			}
			points := metrics.DataPointCount()
			b.ReportMetric(float64(cputime.Used()-begin)/float64(b.N*points), "cpu-ns/point")
			b.ReportMetric(float64(countHits(b, body, s, c.cache))/float64(points), "hits/point")
		})
	}
}
