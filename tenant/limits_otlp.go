package tenant

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"
)

// translationStrategies lists the values of otlp_translation_strategy. The first is the default.
var translationStrategies = []string{
	"UnderscoreEscapingWithSuffixes", "UnderscoreEscapingWithoutSuffixes", "NoUTF8EscapingWithSuffixes",
	"NoTranslation",
}

// OTLPSettings holds a tenant's parsed limits for the conversion of OTLP metrics. The first group of fields
// has the meaning of the otlp section of Prometheus' configuration.
type OTLPSettings struct {
	TranslationStrategy                  string
	PromoteResourceAttributes            []string
	PromoteAllResourceAttributes         bool
	IgnoreResourceAttributes             []string
	KeepIdentifyingResourceAttributes    bool
	PromoteScopeMetadata                 bool
	ConvertHistogramsToNHCB              bool
	LabelNameUnderscoreSanitization      bool
	LabelNamePreserveMultipleUnderscores bool

	// DeriveInstance gives a resource without service.instance.id a hash of its attributes as that ID.
	DeriveInstance bool
	// DropResourceAttributes are removed before the conversion.
	DropResourceAttributes []string
}

func (v *Values) registerOTLPFlags(f *flag.FlagSet) {
	f.StringVar(&v.OTLPTranslationStrategy, "limits.otlp-translation-strategy", translationStrategies[0],
		"How the names of OTLP metrics and attributes become metric and label names, as in Prometheus. One of "+
			strings.Join(translationStrategies, ", ")+".")
	f.Var(&v.OTLPPromoteResourceAttributes, "limits.otlp-promote-resource-attributes",
		"OTLP resource attributes that become labels of every series, such as k8s.pod.name. Other resource "+
			"attributes are only labels of target_info.")
	f.BoolVar(&v.OTLPConvertHistogramsToNHCB, "limits.otlp-convert-histograms-to-nhcb", false,
		"Store OTLP histograms with explicit buckets as native histograms with custom buckets, in one series "+
			"instead of one series per bucket.")
	f.BoolVar(&v.OTLPPromoteAllResourceAttributes, "limits.otlp-promote-all-resource-attributes", false,
		"Make all OTLP resource attributes labels of every series, except limits.otlp_ignore_resource_attributes.")
	f.Var(&v.OTLPIgnoreResourceAttributes, "limits.otlp-ignore-resource-attributes",
		"OTLP resource attributes that limits.otlp_promote_all_resource_attributes does not promote. They remain "+
			"labels of target_info.")
	f.Var(&v.OTLPDropResourceAttributes, "limits.otlp-drop-resource-attributes",
		"OTLP resource attributes that are not stored, not even in target_info, such as process.command_args.")
	f.BoolVar(&v.OTLPKeepIdentifyingResourceAttributes, "limits.otlp-keep-identifying-resource-attributes", false,
		"Keep service.name, service.namespace and service.instance.id as labels of target_info, in addition to job "+
			"and instance.")
	f.BoolVar(&v.OTLPDeriveInstance, "limits.otlp-derive-instance", true,
		"Set the label instance to a hash of the OTLP resource attributes if service.instance.id is missing, and keep "+
			"overwritten point attributes as exported_job and exported_instance. If false, such streams write to the "+
			"same series, as in Prometheus.")
	f.BoolVar(&v.OTLPPromoteScopeMetadata, "limits.otlp-promote-scope-metadata", true,
		"Store the name, version, schema URL and attributes of the OTLP instrumentation scope as labels with the "+
			"prefix otel_scope_. This separates libraries that use the same metric name.")
	f.BoolVar(&v.OTLPLabelNameUnderscoreSanitization, "limits.otlp-label-name-underscore-sanitization", true,
		"Add the prefix \"key\" to OTLP attributes that start with a single underscore, if names are escaped.")
	f.BoolVar(&v.OTLPLabelNamePreserveMultipleUnderscores, "limits.otlp-label-name-preserve-multiple-underscores", true,
		"Keep consecutive underscores in the escaped names of OTLP attributes.")
}

// parseOTLP validates and returns the OTLP limits.
func (v *Values) parseOTLP() (OTLPSettings, error) {
	var errs []error
	parse := func(setting string, list NameList) []string {
		names, err := list.parse()
		if err != nil {
			errs = append(errs, fmt.Errorf("%s is invalid: the list %w", setting, err))
		}
		return names
	}
	s := OTLPSettings{
		PromoteResourceAttributes: parse("otlp_promote_resource_attributes", v.OTLPPromoteResourceAttributes),
		IgnoreResourceAttributes:  parse("otlp_ignore_resource_attributes", v.OTLPIgnoreResourceAttributes),
		DropResourceAttributes:    parse("otlp_drop_resource_attributes", v.OTLPDropResourceAttributes),

		TranslationStrategy:                  v.OTLPTranslationStrategy,
		PromoteAllResourceAttributes:         v.OTLPPromoteAllResourceAttributes,
		KeepIdentifyingResourceAttributes:    v.OTLPKeepIdentifyingResourceAttributes,
		DeriveInstance:                       v.OTLPDeriveInstance,
		PromoteScopeMetadata:                 v.OTLPPromoteScopeMetadata,
		ConvertHistogramsToNHCB:              v.OTLPConvertHistogramsToNHCB,
		LabelNameUnderscoreSanitization:      v.OTLPLabelNameUnderscoreSanitization,
		LabelNamePreserveMultipleUnderscores: v.OTLPLabelNamePreserveMultipleUnderscores,
	}

	if !slices.Contains(translationStrategies, s.TranslationStrategy) {
		errs = append(errs, fmt.Errorf("otlp_translation_strategy is %q; must be one of %s",
			s.TranslationStrategy, strings.Join(translationStrategies, ", ")))
	}
	if s.PromoteAllResourceAttributes && len(s.PromoteResourceAttributes) > 0 {
		errs = append(errs, errors.New(
			"otlp_promote_resource_attributes is set; must be empty if otlp_promote_all_resource_attributes is true"))
	}
	if !s.PromoteAllResourceAttributes && len(s.IgnoreResourceAttributes) > 0 {
		errs = append(errs, errors.New("otlp_ignore_resource_attributes is set, which requires "+
			"otlp_promote_all_resource_attributes; to remove attributes, use otlp_drop_resource_attributes"))
	}
	return s, errors.Join(errs...)
}
