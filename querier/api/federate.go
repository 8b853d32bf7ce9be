package api

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/slab"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Federate returns the handler of GET /federate. Like Prometheus, it responds with the newest
// sample of each series that matches a match[] parameter. The context of each request must carry
// the tenant.
func (a *API) Federate() http.Handler {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := a.federate(w, r); err != nil {
			http.Error(w, err.Error(), a.countError(w.Header(), err).HTTPStatus())
		}
	})
	compressed := a.compressor.Handler(handler)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r, done := a.beginRequest(w, r, "federate")
		defer done()
		compressed.ServeHTTP(retryAfterWriter{w, r, time.Now()}, r)
	})
}

// federate builds the complete response before it sends any of it, so that an error never causes a
// partial response. Like a query, it holds a concurrency slot until the response is sent. Otherwise
// a client that does not read could hold any number of responses in memory.
func (a *API) federate(w http.ResponseWriter, r *http.Request) error {
	if err := a.checkScope(r, tenant.AnyScope()); err != nil {
		return err
	}
	if err := r.ParseForm(); err != nil {
		return errkind.New(errkind.Invalid, "error parsing form values: %w", err)
	}
	format := expfmt.NegotiateAccept(r.Header, expfmt.NewFormat(expfmt.TypeProtoDelim),
		expfmt.NewFormat(expfmt.TypeProtoText), expfmt.NewFormat(expfmt.TypeProtoCompact),
		expfmt.NewFormat(expfmt.TypeTextPlain))
	scope, err := tenant.ScopeFromContext(r.Context())
	if err != nil {
		return err
	}

	ctx, end := a.engine.Activity().Begin(r.Context(), a.describeRequest(r, scope.Name(), "federate"))
	defer end()
	query := a.engine.NewQuery(engine.Options{Source: usageSource(r)})
	if err := query.Admit(ctx, queueOf(r, scope)); err != nil {
		return err
	}
	defer query.Release()
	if err := query.AdmitExpressions(ctx, "", r.Form["match[]"]...); err != nil {
		return err
	}
	selectors, err := a.parser.ParseMetricSelectors(r.Form["match[]"])
	if err != nil {
		return errkind.Wrap(errkind.Invalid, err)
	}
	if err := a.checkBlocked(scope.LimitedBy(), r.Form["match[]"]...); err != nil {
		return err
	}
	for _, selector := range selectors {
		query.RecordSelector(ctx, selector)
	}

	var body *bytes.Buffer
	at := a.now()
	mint, maxt := at.Add(-a.cfg.LookbackDelta).UnixMilli(), at.UnixMilli()
	err = query.Retry(ctx, mint, nil, func() error {
		querier := query.NewQuerier(mint, maxt)
		defer a.closeQuerier(ctx, querier)
		samples, err := a.newestSamples(ctx, query, querier, &storage.SelectHints{Start: mint, End: maxt}, selectors)
		if err != nil {
			return err
		}
		body = &bytes.Buffer{}
		out := expfmt.NewEncoder(body, format)
		for _, family := range toMetricFamilies(samples, format.FormatType() != expfmt.TypeTextPlain) {
			if err := out.Encode(family); err != nil {
				return fmt.Errorf("encode %s: %w", family.GetName(), err)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", string(format))
	w.Header().Set("Content-Length", strconv.Itoa(body.Len()))
	_, _ = body.WriteTo(timedWriter{w, readcost.Of(ctx)}) // An error means that the client has disconnected.
	return nil
}

// newestSamples returns the newest sample of each series that matches any of the selectors, sorted
// by labels. The "hints" argument sets the time range. Series whose newest sample is a stale marker
// are omitted. The returned labels and histograms are valid until the querier is closed.
func (a *API) newestSamples(
	ctx context.Context, query *engine.Query, querier storage.Querier, hints *storage.SelectHints,
	selectors [][]*labels.Matcher,
) ([]promql.Sample, error) {
	sets := make([]storage.SeriesSet, len(selectors))
	for i, matchers := range selectors {
		sets[i] = querier.Select(ctx, true, hints, matchers...)
	}
	set := storage.NewMergeSeriesSet(sets, 0, storage.ChainedSeriesMerge)

	var (
		out  []promql.Sample
		it   chunkenc.Iterator
		held int64
	)
	for set.Next() {
		series := set.At()
		it = series.Iterator(it)
		sample, ok, err := lastSample(it)
		if err != nil {
			return nil, err
		}
		if !ok {
			continue
		}
		sample.Metric = series.Labels()
		held += encodedBytes(&sample)
		if err := query.CheckMemory(held); err != nil {
			return nil, err
		}
		if out = append(out, sample); len(out) > a.cfg.MaxSamples {
			return nil, errkind.Wrap(errkind.Unprocessable, promql.ErrTooManySamples("federation"))
		}
	}
	a.logWarnings(ctx, "federate", set.Warnings())
	return out, set.Err()
}

// encodedBytes returns the memory that a sample needs as a dto.Metric and in the response.
func encodedBytes(s *promql.Sample) int64 {
	const labelPairBytes = 100
	line := itemBytes + engine.LabelBytes(s.Metric)
	n := line + labelPairBytes*int64(s.Metric.Len()) + engine.HistogramBytes(s.H)
	if s.H != nil { // The text format repeats the labels for each custom bucket.
		n += line * int64(len(s.H.CustomValues))
	}
	return n
}

// lastSample returns the last sample of an iterator. ok is false if there is no sample, or if the
// last sample is a stale marker.
func lastSample(it chunkenc.Iterator) (s promql.Sample, ok bool, err error) {
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		if typ == chunkenc.ValFloat {
			s.T, s.F = it.At()
			s.H, ok = nil, !value.IsStaleNaN(s.F)
		} else {
			s.T, s.H = it.AtFloatHistogram(s.H)
			ok = !value.IsStaleNaN(s.H.Sum)
		}
	}
	return s, ok, it.Err()
}

// toMetricFamilies groups samples into metric families, sorted by name. Within a family, the
// samples keep their order. Native histograms with exponential buckets are included only if the
// native argument is true.
func toMetricFamilies(samples []promql.Sample, native bool) []*dto.MetricFamily {
	type entry struct {
		name   string
		typ    dto.MetricType
		sample *promql.Sample
	}
	// Float samples are exposed as untyped, because labels do not determine a type. A metric name
	// with both floats and histograms gets one family for each, which the Prometheus parsers
	// accept.
	entries := make([]entry, 0, len(samples))
	for i := range samples {
		s := &samples[i]
		name := s.Metric.Get(labels.MetricName)
		if name == "" || s.H != nil && !native && !s.H.UsesCustomBuckets() {
			continue
		}
		typ := dto.MetricType_HISTOGRAM
		switch {
		case s.H == nil:
			typ = dto.MetricType_UNTYPED
		case s.H.CounterResetHint == histogram.GaugeType:
			typ = dto.MetricType_GAUGE_HISTOGRAM
		}
		entries = append(entries, entry{name, typ, s})
	}

	slices.SortStableFunc(entries, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.typ, b.typ))
	})
	var out []*dto.MetricFamily
	var metrics metricBuilder
	for i, e := range entries {
		if i == 0 || entries[i-1].name != e.name || entries[i-1].typ != e.typ {
			out = append(out, &dto.MetricFamily{Name: new(e.name), Type: e.typ.Enum()})
		}
		last := out[len(out)-1]
		last.Metric = append(last.Metric, metrics.build(e.sample))
	}
	return out
}

// metricBuilder allocates the parts of many dto.Metric values in batches.
type metricBuilder struct {
	metrics slab.Of[dto.Metric]
	untyped slab.Of[dto.Untyped]
	pairs   slab.Of[dto.LabelPair]
	lists   slab.Of[*dto.LabelPair]
	texts   slab.Of[string]
	list    []*dto.LabelPair
}

// build converts a sample for the exposition format. The result refers to s. It has an empty instance label if the
// series has none, so that the scraping Prometheus does not set the label to this server's address.
func (b *metricBuilder) build(s *promql.Sample) *dto.Metric {
	b.list = b.list[:0]
	add := func(name, value string) {
		pair := b.pairs.Zero()
		pair.Name, pair.Value, b.list = b.texts.New(name), b.texts.New(value), append(b.list, pair)
	}
	s.Metric.Range(func(l labels.Label) {
		if l.Name != labels.MetricName && l.Value != "" {
			add(l.Name, l.Value)
		}
	})
	if !s.Metric.Has(model.InstanceLabel) {
		add(model.InstanceLabel, "")
	}
	m := b.metrics.Zero()
	m.Label, m.TimestampMs = b.lists.Clone(b.list), &s.T

	switch {
	case s.H == nil:
		m.Untyped = b.untyped.Zero()
		m.Untyped.Value = &s.F
	case s.H.UsesCustomBuckets():
		m.Histogram = classicHistogram(s.H)
	default: // Use float counts even if the stored histogram had integer counts.
		m.Histogram = &dto.Histogram{
			SampleCountFloat: new(s.H.Count), SampleSum: new(s.H.Sum), Schema: new(s.H.Schema),
			ZeroThreshold: new(s.H.ZeroThreshold), ZeroCountFloat: new(s.H.ZeroCount),
			PositiveSpan: toBucketSpans(s.H.PositiveSpans), PositiveCount: s.H.PositiveBuckets,
			NegativeSpan: toBucketSpans(s.H.NegativeSpans), NegativeCount: s.H.NegativeBuckets,
		}
		// Without a span or a zero threshold, a scraper would read the histogram as a classic one.
		if len(s.H.PositiveSpans)+len(s.H.NegativeSpans) == 0 && s.H.ZeroThreshold <= 0 {
			m.Histogram.PositiveSpan = toBucketSpans([]histogram.Span{{}})
		}
	}
	return m
}

func toBucketSpans(in []histogram.Span) []*dto.BucketSpan {
	out := make([]*dto.BucketSpan, len(in))
	for i, s := range in {
		out[i] = &dto.BucketSpan{Offset: new(s.Offset), Length: new(s.Length)}
	}
	return out
}

// classicHistogram converts a histogram with custom buckets to a classic histogram with cumulative
// counts, which every exposition format supports. The +Inf bucket is implied by the total count.
func classicHistogram(h *histogram.FloatHistogram) *dto.Histogram {
	counts := make([]float64, len(h.CustomValues)+1)
	for it := h.PositiveBucketIterator(); it.Next(); {
		b := it.At()
		counts[b.Index] = b.Count
	}
	out, sum := &dto.Histogram{SampleCountFloat: new(h.Count), SampleSum: new(h.Sum)}, 0.0
	for i, bound := range h.CustomValues {
		sum += counts[i]
		out.Bucket = append(out.Bucket, &dto.Bucket{UpperBound: new(bound), CumulativeCountFloat: new(sum)})
	}
	return out
}
