package tenant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/relabel"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// RelabelConfigs is a setting that holds a YAML list of Prometheus relabeling rules. It is stored as text, so
// that Values stays comparable.
type RelabelConfigs string

// Set implements flag.Value.
func (c *RelabelConfigs) Set(text string) error {
	*c = RelabelConfigs(text)
	return nil
}

// String implements flag.Value.
func (c *RelabelConfigs) String() string { return string(*c) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*RelabelConfigs) Expected() string { return "a YAML list" }

// AcceptsYAML implements settings.Structured.
func (*RelabelConfigs) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (c RelabelConfigs) MarshalYAML() (any, error) {
	list := []any{}
	err := yaml.Unmarshal([]byte(c), &list)
	return list, err
}

// CheckAmbiguous implements settings.Ambiguous. Mimir reads null as the default of a field, and Cortex as an empty
// string.
func (*RelabelConfigs) CheckAmbiguous(list *yaml.Node) error {
	for i, rule := range list.Content {
		for _, field := range []string{"regex", "separator", "replacement"} {
			if value := settings.Lookup(rule, field); value != nil && settings.IsNull(value) {
				return fmt.Errorf(`%s of rule %d has no value; write "" for an empty string, or remove the key to `+
					"use the default", field, i+1)
			}
		}
	}
	return nil
}

func (c RelabelConfigs) parse() ([]*relabel.Config, error) {
	var configs []*relabel.Config
	if err := settings.Decode([]byte(c), &configs); err != nil {
		return nil, err
	}
	for i, config := range configs {
		if config == nil {
			return nil, fmt.Errorf("relabeling rule %d is empty", i+1)
		}
		if err := config.Validate(model.UTF8Validation); err != nil {
			return nil, fmt.Errorf("invalid relabeling rule %d: %w", i+1, err)
		}
	}
	return configs, nil
}

// parseForSeries is like parse. It also rejects the common mistakes that would lose all data of a tenant.
func (c RelabelConfigs) parseForSeries() ([]*relabel.Config, error) {
	rules, err := c.parse()
	for i, rule := range rules {
		switch {
		case dropsEverySeries(rule):
			return nil, fmt.Errorf("relabeling rule %d drops every series; check its source_labels and regex", i+1)
		case removesName(rule) && !slices.ContainsFunc(rules[i+1:], maySetName):
			return nil, fmt.Errorf("relabeling rule %d removes __name__, so every series would be rejected", i+1)
		}
	}
	return rules, err
}

func dropsEverySeries(rule *relabel.Config) bool {
	if len(rule.SourceLabels) == 0 && (rule.Action == relabel.Keep || rule.Action == relabel.Drop) {
		return rule.Regex.MatchString("") == (rule.Action == relabel.Drop)
	}
	pattern := strings.Trim(rule.Regex.String(), "^()$")
	hasSeparator := len(rule.SourceLabels) > 1 && rule.Separator != ""
	neverEmpty := hasSeparator || slices.Contains(rule.SourceLabels, model.MetricNameLabel)
	return rule.Action == relabel.Drop && (pattern == ".*" || pattern == ".+" && neverEmpty)
}

func removesName(rule *relabel.Config) bool {
	matches := rule.Regex.MatchString(model.MetricNameLabel)
	return rule.Action == relabel.LabelDrop && matches || rule.Action == relabel.LabelKeep && !matches
}

func maySetName(rule *relabel.Config) bool {
	return rule.TargetLabel == model.MetricNameLabel || strings.Contains(rule.TargetLabel, "$") ||
		rule.Action == relabel.LabelMap
}

// IsFilter reports whether a relabeling rule keeps or drops its input, instead of changing labels.
func IsFilter(rule *relabel.Config) bool {
	filters := []relabel.Action{relabel.Keep, relabel.KeepEqual, relabel.Drop, relabel.DropEqual}
	return slices.Contains(filters, rule.Action)
}
