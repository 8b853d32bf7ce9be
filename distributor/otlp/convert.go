package otlp

import (
	"context"
	"time"

	"github.com/prometheus/otlptranslator"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/metadata"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/storage/remote/otlptranslator/prometheusremotewrite"
	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

// instanceAttribute is the resource attribute that becomes the label "instance".
const instanceAttribute = "service.instance.id"

// Limits provides the per-tenant settings of the conversion. They can change at runtime.
type Limits interface {
	// OTLPTranslationStrategy is a value of Prometheus' setting otlp.translation_strategy.
	OTLPTranslationStrategy(tenantID string) string
	OTLPPromoteResourceAttributes(tenantID string) []string
	OTLPConvertHistogramsToNHCB(tenantID string) bool
	// StartTimestamps reports whether start timestamps are stored, which deltas require.
	StartTimestamps(tenantID string) bool
}

// settingsOf returns the converter settings of a tenant. Settings without a limit have Prometheus' defaults.
func settingsOf(limits Limits, tenantID string) prometheusremotewrite.Settings {
	strategy := otlptranslator.TranslationStrategyOption(limits.OTLPTranslationStrategy(tenantID))
	return prometheusremotewrite.Settings{
		AddMetricSuffixes: strategy.ShouldAddSuffixes(),
		AllowUTF8:         !strategy.ShouldEscape(),
		PromoteResourceAttributes: prometheusremotewrite.NewPromoteResourceAttributes(config.OTLPConfig{
			PromoteResourceAttributes: limits.OTLPPromoteResourceAttributes(tenantID),
		}),
		ConvertHistogramsToNHCB:              limits.OTLPConvertHistogramsToNHCB(tenantID),
		AllowDeltaTemporality:                limits.StartTimestamps(tenantID),
		LabelNameUnderscoreSanitization:      true,
		LabelNamePreserveMultipleUnderscores: true,
	}
}

// summary holds the facts about an export request that its response needs.
type summary struct {
	points int
	// anonymous is true if a resource lacks instanceAttribute.
	anonymous bool
}

// convert decodes an export request and adds its samples, exemplars and metadata to r.
func convert(
	ctx context.Context, in distributor.Input, isJSON bool, settings prometheusremotewrite.Settings,
	r *remotewrite.Request,
) (summary, error) {
	metrics, err := decode(in.Body, isJSON, r)
	if err != nil {
		return summary{}, err
	}

	s := summary{points: metrics.DataPointCount()}
	f := filter{request: r, settings: &settings, latest: pcommon.NewTimestampFromTime(time.UnixMilli(in.MaxTime+1)) - 1}
	metrics.ResourceMetrics().RemoveIf(func(rm pmetric.ResourceMetrics) bool {
		_, identified := rm.Resource().Attributes().Get(instanceAttribute)
		s.anonymous = s.anonymous || !identified
		return !f.resource(rm)
	})

	// After an error of the appender, the converter continues with the next metric until ctx ends.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	a := &appender{request: r, keepStart: settings.AllowDeltaTemporality, fail: cancel, families: map[family]bool{}}
	// The annotations report conditions that lose no data, such as attributes that share a label.
	_, err = prometheusremotewrite.NewPrometheusConverter(a).FromMetrics(ctx, metrics, settings)
	switch {
	case ctx.Err() != nil:
		return s, context.Cause(ctx)
	case err != nil: // The filter prevents all known errors. The number of skipped points would be unknown.
		return s, errkind.New(errkind.Invalid, "convert OTLP request: %.500s", err.Error())
	}
	return s, nil
}

// family identifies the metadata of a metric family.
type family struct {
	name     string
	metadata metadata.Metadata
}

// appender is a storage.AppenderV2 that adds samples to a write request.
type appender struct {
	request   *remotewrite.Request
	keepStart bool
	fail      context.CancelCauseFunc

	// families holds the metadata that the request already has, and last is its latest entry. A
	// collector repeats the metadata for each resource.
	families map[family]bool
	last     family
}

// Append implements storage.AppenderV2. It fails only if the request needs too much memory.
func (a *appender) Append(
	_ storage.SeriesRef, lset labels.Labels, start, t int64, v float64, h *histogram.Histogram,
	fh *histogram.FloatHistogram, opts storage.AOptions,
) (storage.SeriesRef, error) {
	if !a.keepStart {
		start = 0
	}
	err := a.request.AddSample(&remotewrite.Sample{
		Labels: lset, ST: start, T: t, V: v, H: h, FH: fh, Exemplars: opts.Exemplars,
	})
	f := family{opts.MetricFamilyName, opts.Metadata}
	if err == nil && f != a.last && !a.families[f] {
		a.families[f], err = true, a.request.AddFamily(f.name, f.metadata)
	}
	// Replace even an equal family. Strings are compared in constant time only if they share their memory.
	a.last = f
	if err != nil {
		a.fail(err)
	}
	return 0, err
}

// Commit implements storage.AppenderV2. The converter does not call it.
func (*appender) Commit() error { return nil }

// Rollback implements storage.AppenderV2. The converter does not call it.
func (*appender) Rollback() error { return nil }
