package otlp

import (
	"cmp"
	"math"

	"github.com/prometheus/otlptranslator"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/storage/remote/otlptranslator/prometheusremotewrite"

	"github.com/duramendb/duramen/tenant"
)

// Limits provides the per-tenant settings of the conversion. They can change at runtime. See also
// distributor.Limits.
type Limits interface {
	OTLP(tenantID string) tenant.OTLPSettings
	// StartTimestamps reports whether start timestamps are stored.
	StartTimestamps(tenantID string) bool
	HALabels(tenantID string) (cluster, replica string)
	MaxLabelNamesPerSeries(tenantID string) int
	MaxLabelBytesPerSeries(tenantID string) int
	MaxLabelNameLength(tenantID string) int
	MaxLabelValueLength(tenantID string) int
}

// settings holds the limits of a tenant for the duration of one request.
type settings struct {
	prometheusremotewrite.Settings

	storesStartTimestamps      bool
	deriveInstance             bool
	droppedAttributes          []string
	clusterLabel, replicaLabel string

	maxLabels, maxLabelBytes, maxNameLength, maxValueLength int
}

func settingsOf(limits Limits, tenantID string) *settings {
	o := limits.OTLP(tenantID)
	strategy := otlptranslator.TranslationStrategyOption(o.TranslationStrategy)
	s := &settings{
		Settings: prometheusremotewrite.Settings{
			AddMetricSuffixes: strategy.ShouldAddSuffixes(),
			AllowUTF8:         !strategy.ShouldEscape(),
			PromoteResourceAttributes: prometheusremotewrite.NewPromoteResourceAttributes(config.OTLPConfig{
				PromoteResourceAttributes:    o.PromoteResourceAttributes,
				PromoteAllResourceAttributes: o.PromoteAllResourceAttributes,
				IgnoreResourceAttributes:     o.IgnoreResourceAttributes,
			}),
			KeepIdentifyingResourceAttributes:    o.KeepIdentifyingResourceAttributes,
			PromoteScopeMetadata:                 o.PromoteScopeMetadata,
			ConvertHistogramsToNHCB:              o.ConvertHistogramsToNHCB,
			AllowDeltaTemporality:                true,
			LabelNameUnderscoreSanitization:      o.LabelNameUnderscoreSanitization,
			LabelNamePreserveMultipleUnderscores: o.LabelNamePreserveMultipleUnderscores,
		},
		storesStartTimestamps: limits.StartTimestamps(tenantID),
		deriveInstance:        o.DeriveInstance,
		droppedAttributes:     o.DropResourceAttributes,
		maxLabels:             cmp.Or(limits.MaxLabelNamesPerSeries(tenantID), math.MaxInt),
		maxLabelBytes:         cmp.Or(limits.MaxLabelBytesPerSeries(tenantID), math.MaxInt),
		maxNameLength:         cmp.Or(limits.MaxLabelNameLength(tenantID), math.MaxInt),
		maxValueLength:        cmp.Or(limits.MaxLabelValueLength(tenantID), math.MaxInt),
	}
	s.clusterLabel, s.replicaLabel = limits.HALabels(tenantID)
	return s
}

// labelName translates the key of an attribute like the converter, but adds no prefix before an underscore.
func (s *settings) labelName(key string) (string, error) {
	namer := otlptranslator.LabelNamer{
		UTF8Allowed: s.AllowUTF8, PreserveMultipleUnderscores: s.LabelNamePreserveMultipleUnderscores,
	}
	return namer.Build(key)
}
