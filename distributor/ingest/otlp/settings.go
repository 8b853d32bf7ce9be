package otlp

import (
	"cmp"
	"math"

	"github.com/prometheus/otlptranslator"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/storage/remote/otlptranslator/prometheusremotewrite"

	"github.com/duramendb/duramen/tenant"
)

// settings holds the limits of a tenant for the duration of one request.
type settings struct {
	prometheusremotewrite.Settings

	epoch                      uint64 // see tenant.Limits.Epoch
	promotion                  config.OTLPConfig
	storesStartTimestamps      bool
	deriveInstance             bool
	droppedAttributes          []string
	clusterLabel, replicaLabel string

	maxLabels, maxLabelBytes, maxNameLength, maxValueLength int
}

func settingsOf(limits *tenant.Limits) *settings {
	o := limits.OTLP
	strategy := otlptranslator.TranslationStrategyOption(o.TranslationStrategy)
	s := &settings{
		Settings: prometheusremotewrite.Settings{
			AddMetricSuffixes:                    strategy.ShouldAddSuffixes(),
			AllowUTF8:                            !strategy.ShouldEscape(),
			KeepIdentifyingResourceAttributes:    o.KeepIdentifyingResourceAttributes,
			PromoteScopeMetadata:                 o.PromoteScopeMetadata,
			ConvertHistogramsToNHCB:              o.ConvertHistogramsToNHCB,
			AllowDeltaTemporality:                true,
			LabelNameUnderscoreSanitization:      o.LabelNameUnderscoreSanitization,
			LabelNamePreserveMultipleUnderscores: o.LabelNamePreserveMultipleUnderscores,
		},
		promotion: config.OTLPConfig{
			PromoteResourceAttributes:    o.PromoteResourceAttributes,
			PromoteAllResourceAttributes: o.PromoteAllResourceAttributes,
			IgnoreResourceAttributes:     o.IgnoreResourceAttributes,
		},
		epoch:                 limits.Epoch,
		storesStartTimestamps: limits.StartTimestamps,
		deriveInstance:        o.DeriveInstance,
		droppedAttributes:     o.DropResourceAttributes,
		maxLabels:             cmp.Or(limits.MaxLabelNamesPerSeries, math.MaxInt),
		maxLabelBytes:         cmp.Or(limits.MaxLabelBytesPerSeries, math.MaxInt),
		maxNameLength:         cmp.Or(limits.MaxLabelNameLength, math.MaxInt),
		maxValueLength:        cmp.Or(limits.MaxLabelValueLength, math.MaxInt),
	}
	s.clusterLabel, s.replicaLabel = limits.HAClusterLabel, limits.HAReplicaLabel
	return s
}

// forConverter returns the complete settings of Prometheus' converter. A request whose points are all cached does
// not pay for the set of promoted attributes.
func (s *settings) forConverter() prometheusremotewrite.Settings {
	if s.PromoteResourceAttributes == nil {
		s.PromoteResourceAttributes = prometheusremotewrite.NewPromoteResourceAttributes(s.promotion)
	}
	return s.Settings
}

// labelName translates the key of an attribute like the converter, but adds no prefix before an underscore.
func (s *settings) labelName(key string) (string, error) {
	namer := otlptranslator.LabelNamer{
		UTF8Allowed: s.AllowUTF8, PreserveMultipleUnderscores: s.LabelNamePreserveMultipleUnderscores,
	}
	return namer.Build(key)
}
