// Package metricfamily relates the name of a metric family to the names of its series. Metadata
// belongs to a family, but samples and queries use the names of series. Suffixes is the entry point.
package metricfamily

import "github.com/prometheus/common/model"

var suffixes = map[model.MetricType][]string{
	model.MetricTypeCounter:        {"_total", "_created"},
	model.MetricTypeHistogram:      {"_bucket", "_count", "_sum", "_created"},
	model.MetricTypeGaugeHistogram: {"_bucket", "_count", "_sum", "_gcount", "_gsum"},
	model.MetricTypeSummary:        {"_count", "_sum", "_created"},
	model.MetricTypeInfo:           {"_info"},
}

// Suffixes returns the suffixes that the series of a family may add to its name. The caller must not
// modify them.
func Suffixes(t model.MetricType) []string { return suffixes[t] }
