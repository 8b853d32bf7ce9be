package otlp

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/tenant"
)

// generator creates requests from few names and values, so that streams repeat and collide. Some points are invalid.
type generator struct{ *rand.Rand }

func oneOf[T any](g generator, choices ...T) T { return choices[g.IntN(len(choices))] }

// usually returns usual in nine of ten calls.
func usually[T any](g generator, usual T, others ...T) T {
	if g.IntN(10) > 0 {
		return usual
	}
	return oneOf(g, others...)
}

// generatedSettings returns the settings with the given epoch, which also determines all other limits.
func generatedSettings(epoch uint64) *settings {
	g := generator{rand.New(rand.NewPCG(epoch, 0))}
	s := limits{
		strategy: oneOf(g, defaults.strategy, defaults.strategy, "NoTranslation"),
		promoted: oneOf(g, nil, []string{"host"}), nhcb: g.IntN(3) == 0, starts: g.IntN(2) == 0,
		change: func(v *tenant.Values) {
			v.OTLPPromoteScopeMetadata = g.IntN(2) == 0
			v.MaxLabelValueLength, v.MaxLabelNameLength = 40, 30
			v.HAReplicaLabel = "ha_replica"
		},
	}.settings()
	s.epoch = epoch
	return s
}

func (g generator) request() pmetric.Metrics {
	metrics := pmetric.NewMetrics()
	for range 1 + g.IntN(3) {
		rm := metrics.ResourceMetrics().AppendEmpty()
		attributes := oneOf(g,
			[]string{"service.name", "a", "service.instance.id", "1", "host", "h"},
			[]string{"service.name", "a", "service.instance.id", "1", "host", "i"},
			[]string{"service.name", "a"},
			[]string{"host", strings.Repeat("x", 50), "cluster", "c", "ha.replica", "r"},
			[]string{"service.name", "b", strings.Repeat("k", 40), "v"},
		)
		attributes = append(attributes, usually(g, nil, []string{"", "invalid"})...)
		for i := 0; i < len(attributes); i += 2 {
			rm.Resource().Attributes().PutStr(attributes[i], attributes[i+1])
		}

		for range usually(g, 1, 0, 2) {
			sm := rm.ScopeMetrics().AppendEmpty()
			sm.Scope().SetName(usually(g, "library", ""))
			sm.SetSchemaUrl(usually(g, "", "url"))
			for range g.IntN(5) {
				g.metric(sm.Metrics().AppendEmpty())
			}
		}
	}
	return metrics
}

func (g generator) metric(m pmetric.Metric) {
	m.SetName(usually(g, "m.n", "m_n", "m_n_count", "..."))
	m.SetUnit(usually(g, "", "s"))
	m.SetDescription(usually(g, "Help.", ""))
	temporality := oneOf[pmetric.AggregationTemporality](g, 1, 1, 1, 2, 2, 2, 2, 0)

	var add func()
	switch g.IntN(5) {
	case 0:
		list := m.SetEmptyGauge().DataPoints()
		add = func() { g.number(list.AppendEmpty()) }
	case 1:
		m.SetEmptySum().SetAggregationTemporality(temporality)
		m.Sum().SetIsMonotonic(usually(g, true, false))
		add = func() { g.number(m.Sum().DataPoints().AppendEmpty()) }
	case 2:
		m.SetEmptyHistogram().SetAggregationTemporality(temporality)
		add = func() { g.histogram(m.Histogram().DataPoints().AppendEmpty()) }
	case 3:
		m.SetEmptyExponentialHistogram().SetAggregationTemporality(temporality)
		add = func() { g.exponential(m.ExponentialHistogram().DataPoints().AppendEmpty()) }
	default:
		list := m.SetEmptySummary().DataPoints()
		add = func() { g.summary(list.AppendEmpty()) }
	}
	for range usually(g, 4, 0, 1) {
		add()
	}
}

func (g generator) float() float64 {
	return usually(g, float64(g.IntN(8)), math.NaN(), math.Inf(-1), 0.1)
}

// common sets the fields that all types of points have.
func (g generator) common(p interface {
	dataPoint
	SetTimestamp(t pcommon.Timestamp)
	SetFlags(flags pmetric.DataPointFlags)
},
) {
	end := now.Add(-time.Duration(g.IntN(20))*30*time.Second + usually(g, 0, time.Microsecond))
	if g.IntN(100) == 0 {
		end = oneOf(g, now.Add(time.Hour), now.Add(-25*time.Hour), time.Unix(0, 5), time.Unix(0, 0))
	}
	p.SetTimestamp(pcommon.NewTimestampFromTime(end))
	p.SetStartTimestamp(pcommon.NewTimestampFromTime(usually(g, now.Add(-time.Hour), time.Unix(0, 0), end)))
	p.SetFlags(usually[pmetric.DataPointFlags](g, 0, 1, 2))

	keys := usually(g, []string{"a.b", "c"}, nil, []string{"a.b", "a_b"}, []string{"job", "c"}, []string{"."},
		[]string{"ha.replica", "ha_replica"})
	for _, i := range g.Perm(len(keys)) {
		p.Attributes().PutStr(keys[i], fmt.Sprint(usually(g, i, 7)))
	}
}

func (g generator) exemplars(list pmetric.ExemplarSlice) {
	for range oneOf(g, 0, 0, 1, 3) {
		e := list.AppendEmpty()
		e.SetTimestamp(usually(g, pcommon.NewTimestampFromTime(now), 0, 1, math.MaxUint64))
		e.SetTraceID(pcommon.TraceID{3: byte(g.IntN(3))})
		e.SetSpanID(pcommon.SpanID{3: byte(g.IntN(3))})
		switch usually(g, g.IntN(2), 2) {
		case 0:
			e.SetIntValue(g.Int64N(8) - 1)
		case 1:
			e.SetDoubleValue(g.float())
		}
		for i := range g.IntN(3) {
			value := usually(g, oneOf[any](g, "", "a", strings.Repeat("é", 60+g.IntN(10)), true, -1), 0.5, nil)
			_ = e.FilteredAttributes().PutEmpty([]string{"z", "a"}[i]).FromRaw(value) // All these types are valid.
		}
	}
}

func (g generator) number(p pmetric.NumberDataPoint) {
	g.common(p)
	g.exemplars(p.Exemplars())
	switch usually(g, g.IntN(2), 2) {
	case 0:
		p.SetIntValue(g.Int64() - math.MaxInt64/2)
	case 1:
		p.SetDoubleValue(g.float())
	}
}

// counts appends n bucket counts, with runs of empty buckets.
func (g generator) counts(list pcommon.UInt64Slice, n int) {
	for range n {
		list.Append(oneOf[uint64](g, 0, 0, 0, 1, 300))
	}
}

func (g generator) histogram(p pmetric.HistogramDataPoint) {
	g.common(p)
	g.exemplars(p.Exemplars())
	p.ExplicitBounds().FromRaw(usually(g, []float64{1, 2.5, 4, 5, 6}, nil, []float64{1, 2.5, 4, 5, 7}))
	g.counts(p.BucketCounts(), usually(g, 6, 0, 2))
	p.SetCount(g.Uint64N(100))
	p.SetMax(g.float())
	if usually(g, true, false) {
		p.SetSum(g.float())
	}
}

func (g generator) exponential(p pmetric.ExponentialHistogramDataPoint) {
	g.common(p)
	g.exemplars(p.Exemplars())
	p.SetScale(oneOf[int32](g, -5, -4, 0, 8, 9, 10, 20, 100))
	for _, buckets := range []pmetric.ExponentialHistogramDataPointBuckets{p.Positive(), p.Negative()} {
		buckets.SetOffset(usually(g, g.Int32N(20)-10, math.MaxInt32-3))
		g.counts(buckets.BucketCounts(), g.IntN(30))
	}
	p.SetCount(g.Uint64N(100))
	p.SetZeroCount(g.Uint64N(3))
	p.SetZeroThreshold(g.float())
	if usually(g, true, false) {
		p.SetSum(g.float())
	}
}

func (g generator) summary(p pmetric.SummaryDataPoint) {
	g.common(p)
	p.SetCount(g.Uint64N(100))
	p.SetSum(g.float())
	for _, quantile := range usually(g, []float64{0, 0.5}, nil, []float64{0, 0.9}) {
		q := p.QuantileValues().AppendEmpty()
		q.SetQuantile(quantile)
		q.SetValue(g.float())
	}
}
