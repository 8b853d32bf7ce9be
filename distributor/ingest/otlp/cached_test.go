package otlp

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"
	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/ingest/conversioncache"
	"github.com/duramendb/duramen/distributor/ingest/ingesttest"
	"github.com/duramendb/duramen/test/otlptest"
	"github.com/duramendb/duramen/test/requesttest"
	"github.com/duramendb/duramen/test/testseed"
)

// describeConversion returns all results of a conversion.
func describeConversion(body []byte, s *settings, cache conversioncache.Handle) []string {
	r := requesttest.New(64 << 20)
	in := distributor.Input{Body: body, MaxTime: now.Add(time.Minute).UnixMilli(), Cache: cache}
	result, err := convert(context.Background(), in, false, s, &r.Request)
	if err != nil && strings.Contains(err.Error(), "too many empty elements") { // The sizes omit cached points.
		return nil
	}
	return append(ingesttest.Describe(&r.Request, err), fmt.Sprintf("%+v", result))
}

func requireSameWithCache(t *testing.T, body []byte, s *settings, cache conversioncache.Handle) {
	t.Helper()
	want := describeConversion(body, s, conversioncache.Handle{})
	if got := describeConversion(body, s, cache); !slices.Equal(want, got) {
		require.Equal(t, strings.Join(want, "\n"), strings.Join(got, "\n"))
	}
}

// countHits returns the number of points of a request that would not reach the converter.
func countHits(t testing.TB, body []byte, s *settings, cache conversioncache.Handle) int {
	t.Helper()
	scan := newScan(cache, &filter{request: &requesttest.New(64 << 20).Request, settings: s, latest: math.MaxInt64})
	defer scan.release()
	require.NoError(t, scan.run(body, s.epoch))
	return scan.hits
}

func TestCacheDoesNotChangeResults(t *testing.T) {
	for seed := range testseed.Each(t, 4) {
		g := generator{rand.New(rand.NewPCG(seed, 0))}
		cache := ingesttest.NewCache(1 << 30)
		points, hits := 0, 0
		for range 400 {
			metrics, s := g.request(), generatedSettings(seed+usually[uint64](g, 0, 1))
			body := otlptest.Encode(t, metrics, false)
			points, hits = points+metrics.DataPointCount(), hits+countHits(t, body, s, cache)
			requireSameWithCache(t, body, s, cache)

			for range 2 { // Most of these requests are malformed, or have unusual fields.
				damaged := slices.Clone(body)
				damaged[g.IntN(len(body))] ^= 1 << g.IntN(8)
				requireSameWithCache(t, damaged, s, cache)
			}
		}
		require.InDelta(t, 0.4, float64(hits)/float64(points), 0.3, "the requests must mix hits and misses")
	}
}

func TestFullCacheDoesNotChangeResults(t *testing.T) {
	g, cache := generator{rand.New(rand.NewPCG(1, 0))}, ingesttest.NewCache(20<<10)
	for range 200 {
		requireSameWithCache(t, otlptest.Encode(t, g.request(), false), generatedSettings(1), cache)
	}
}

func TestOnlyNewPointsMissTheCache(t *testing.T) {
	for _, isJSON := range []bool{false, true} {
		metrics, s := otlptest.Random(rand.New(rand.NewPCG(1, 0)), 0, now), defaults.settings()
		e := otlptest.AddDelta(otlptest.AddResource(metrics), "d", now, now, 1).Exemplars().AppendEmpty()
		e.SetIntValue(1)
		require.NoError(t, e.FilteredAttributes().FromRaw(map[string]any{"a": "b", "c": 1, "d": true}))
		encode := func() []byte {
			body := otlptest.Encode(t, metrics, isJSON)
			if isJSON {
				var err error
				body, _, err = transcodeBody(body)
				require.NoError(t, err)
			}
			return body
		}
		cache, known := ingesttest.NewCache(1<<20), metrics.DataPointCount()
		requireSameWithCache(t, encode(), s, cache)

		otlptest.AddGauge(metrics.ResourceMetrics().At(1).ScopeMetrics().At(0).Metrics(), "new", now, 1)
		require.Equal(t, known, countHits(t, encode(), s, cache))
	}
}

func TestOrderOfAttributes(t *testing.T) {
	encode := func(keys ...string) []byte {
		metrics := pmetric.NewMetrics()
		p := otlptest.AddGauge(otlptest.AddResource(metrics), "m", now, 1)
		for _, key := range keys {
			p.Attributes().PutStr(key, strings.ToUpper(key))
		}
		return bytes.ReplaceAll(otlptest.Encode(t, metrics, false), []byte("twin2"), []byte("twin1"))
	}
	s := generatedSettings(1)
	for keys, hits := range map[[2]string]int{{"a", "b"}: 1, {"twin1", "twin2"}: 0, {"ha.replica", "ha_replica"}: 0} {
		s.AllowUTF8 = false
		cache := ingesttest.NewCache(1 << 20)
		requireSameWithCache(t, encode(keys[0], keys[1]), s, cache)
		require.Equal(t, hits, countHits(t, encode(keys[1], keys[0]), s, cache), keys)
		requireSameWithCache(t, encode(keys[1], keys[0]), s, cache)
	}
}

func TestTargetInfoCoversThePoints(t *testing.T) {
	metrics := pmetric.NewMetrics()
	list := otlptest.AddResource(metrics, "service.name", "s", instanceAttribute, "1", "a", "b")
	otlptest.AddGauge(list, "g", now, 1)
	otlptest.AddGauge(list, "h", now.Add(-301*time.Second), 1)

	const info = `{__name__="target_info", a="b", instance="1", job="s"} 1 @`
	require.Equal(t, []string{info + "999699000", info + "999849000", info + "999999000", info + "1000000000"},
		mustConvert(t, metrics, defaults).Lines(t)[2:6])
}

// A field that a layout lacks would keep all points that have the field out of the cache.
func TestLayoutsHaveAllFields(t *testing.T) {
	data := new(metricspb.Metric).ProtoReflect().Descriptor().Oneofs().ByName("data").Fields()
	for i := range data.Len() {
		layout, want := pointLayouts[data.Get(i).Number()], pointLayout{}
		fields := data.Get(i).Message().Fields().ByNumber(pointsField).Message().Fields()
		for j := range fields.Len() {
			f := fields.Get(j)
			wireType := wireTypeOf(f.Kind())
			if f.IsPacked() {
				wireType = 2
			} else if f.IsList() {
				want.repeated |= setOf(f.Number())
			}
			want.byWireType[wireType] |= setOf(f.Number())
		}
		require.Equal(t, want.byWireType, layout.byWireType, data.Get(i).Name())
		require.Equal(t, want.repeated, layout.repeated, data.Get(i).Name())
	}
}

func FuzzScan(f *testing.F) {
	g := generator{rand.New(rand.NewPCG(1, 0))}
	for epoch := range uint8(30) {
		body := otlptest.Encode(f, g.request(), false)
		f.Add(epoch, body, body)
	}
	f.Fuzz(func(t *testing.T, epoch uint8, earlier, body []byte) {
		s, cache := generatedSettings(uint64(epoch)), ingesttest.NewCache(1<<30)
		describeConversion(earlier, s, cache)
		requireSameWithCache(t, body, s, cache)
		requireSameWithCache(t, body, s, cache)
	})
}
