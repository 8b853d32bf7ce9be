package convert

import (
	"fmt"
	"slices"
	"strings"

	"github.com/grafana/regexp"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
)

// relabelRule keeps the text of a relabeling rule, and omits the keys that the rule does not set.
type relabelRule struct {
	SourceLabels []string `yaml:"source_labels,omitempty"`
	Separator    *string  `yaml:"separator,omitempty"`
	Regex        *string  `yaml:"regex,omitempty"`
	Modulus      uint64   `yaml:"modulus,omitempty"`
	TargetLabel  string   `yaml:"target_label,omitempty"`
	Replacement  *string  `yaml:"replacement,omitempty"`
	Action       string   `yaml:"action,omitempty"`
}

// relabelRules combines the relabeling rules with drop_labels, which the old systems apply afterwards.
func (s *section) relabelRules() []relabelRule {
	const key = "metric_relabel_configs"
	if s.isFalse("metric_relabeling_enabled") { // Mimir then skips drop_labels too.
		for _, name := range []string{key, "drop_labels"} {
			s.explain(name, "it is omitted, because metric_relabeling_enabled is false")
		}
		return nil
	}

	var rules []relabelRule
	for i, node := range get[[]yaml.Node](s, key, "a list") {
		var rule relabelRule
		text, err := yaml.Marshal(settings.Flow(&node))
		if err != nil || settings.Decode(text, &rule) != nil {
			s.invalid(key, fmt.Sprintf("a list of relabeling rules; check the keys of rule %d", i+1))
		}
		// Cortex reads null as an empty string, and Mimir as the default.
		fields := map[string]**string{
			"regex": &rule.Regex, "separator": &rule.Separator, "replacement": &rule.Replacement,
		}
		for name, field := range fields {
			if value := settings.Lookup(&node, name); value != nil && settings.IsNull(value) {
				if *field = nil; s.cortex {
					*field = new("")
				}
			}
		}
		// Mimir removes the replica label first, so the rule has never seen its value.
		if label := s.replicaLabel(); !s.cortex && label != "" && slices.Contains(rule.SourceLabels, label) {
			s.unsupported(key, fmt.Sprintf("rule %d reads the HA replica label, which Duramen removes only after "+
				"relabeling; check the rule", i+1))
		}
		rules = append(rules, rule)
	}

	names := s.names("drop_labels")
	for i, name := range names {
		names[i] = regexp.QuoteMeta(name)
	}
	if len(names) > 0 {
		rules = append(rules, relabelRule{Action: "labeldrop", Regex: new(strings.Join(names, "|"))})
	}
	return rules
}

// minServedLimits separates the pages /config and /runtime_config, which list all limits, from written files.
const minServedLimits = 60

// restoreEmptyFields completes the relabeling rules of a served page. A page has the action, separator and
// replacement of each rule, except for empty values. In a file, an omitted key selects the default instead.
// A file can be an edited page, so each change is reported.
func (s *section) restoreEmptyFields(rules *yaml.Node) {
	lacksAction := func(rule *yaml.Node) bool { return settings.Lookup(rule, "action") == nil }
	if rules == nil || slices.ContainsFunc(rules.Content, lacksAction) {
		return
	}
	for i, rule := range rules.Content {
		restore := func(field string, hasEffect bool) {
			if hasEffect && settings.Lookup(rule, field) == nil {
				rule.Content = append(rule.Content, scalar(field), &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str"})
				s.unsupported("metric_relabel_configs", fmt.Sprintf("rule %d has no %s, which is read as empty, "+
					"as on a served page; set it in the input to confirm", i+1, field))
			}
		}
		// A page has null for an empty regex. A written file of Mimir would select the default with it.
		if regex := settings.Lookup(rule, "regex"); regex != nil && settings.IsNull(regex) && !s.cortex {
			rule.Content[slices.Index(rule.Content, regex)] = &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str"}
			s.unsupported("metric_relabel_configs", fmt.Sprintf("the regex of rule %d is null, which is read as "+
				"empty, as on a served page; set it in the input to confirm", i+1))
		}
		sources := settings.Lookup(rule, "source_labels")
		restore("separator", sources != nil && len(sources.Content) > 1)
		restore("replacement", settings.Lookup(rule, "action").Value == "replace")
	}
}

// restoreEmptyLists keeps a tenant on a served page from inheriting lists. The page repeats an inherited list, but
// omits an empty list. A file can be an edited page, so each change is reported.
func (s *section) restoreEmptyLists(own map[string]*yaml.Node) {
	for _, key := range []string{"metric_relabel_configs", "blocked_queries"} {
		if own[key] == nil && !isZero(s.old[key]) {
			s.old[key] = &yaml.Node{Kind: yaml.SequenceNode}
			s.unsupported(key, "the tenant lacks the default list, which is read as an empty list, as on a served "+
				"page; set it in the input to confirm")
		}
	}
}

type blockedQuery struct {
	Pattern string `yaml:"pattern"`
	Regex   bool   `yaml:"regex"`
	Reason  string `yaml:"reason,omitempty"`
}

// blockedQueries converts Mimir's blocked_queries.
func (s *section) blockedQueries() (blocked []blockedQuery) {
	const key = "blocked_queries"
	for i, node := range get[[]yaml.Node](s, key, "a list") {
		var entry blockedQuery
		if node.Decode(&entry) != nil {
			s.invalid(key, "a list of mappings with pattern, regex and reason")
		}
		if s.hasCondition(key, i, &node, "pattern", "regex", "reason") || entry.Pattern == "" {
			continue
		}
		if _, err := regexp.Compile(entry.Pattern); err != nil { // Mimir then compares only the text.
			entry.Regex = false
		}
		blocked = append(blocked, entry)
	}
	return blocked
}

// rejectedQueries converts Cortex's query_rejection, whose expressions match any part of a query.
func (s *section) rejectedQueries() (blocked []blockedQuery) {
	const key = "query_rejection"
	rejection := get[struct {
		Enabled    bool        `yaml:"enabled"`
		Attributes []yaml.Node `yaml:"query_attributes"`
	}](s, key, "a mapping with enabled and query_attributes")
	if !rejection.Enabled {
		s.explain(key, "it is not enabled, so blocked_queries is empty")
		return nil
	}
	for i, node := range rejection.Attributes {
		regex := settings.Lookup(&node, "regex")
		// The pages /config and /runtime_config repeat the expression as compiledregex.
		if !s.hasCondition(key, i, &node, "regex", "compiledregex") && !settings.IsNull(regex) && regex.Value != "" {
			blocked = append(blocked, blockedQuery{Pattern: ".*(?-s:" + regex.Value + ").*", Regex: true})
		}
	}
	return blocked
}

// hasCondition reports an entry of a list as unsupported if it sets other keys than the supported keys. Without
// its condition, the entry would block more queries.
func (s *section) hasCondition(key string, index int, entry *yaml.Node, supported ...string) bool {
	for name, value := range settings.Pairs(entry) {
		if !slices.Contains(supported, name.Value) && !isZero(value) {
			s.unsupported(key, fmt.Sprintf("entry %d is omitted, because it has %s", index+1, name.Value))
			return true
		}
	}
	return false
}

// inheritFields returns a mapping with the keys of own, and the remaining keys of inherited.
func inheritFields(inherited, own *yaml.Node) *yaml.Node {
	merged := *own
	for key, value := range settings.Pairs(inherited) {
		if own.Kind == yaml.MappingNode && settings.Lookup(own, key.Value) == nil {
			merged.Content = append(slices.Clip(merged.Content), key, value)
		}
	}
	return &merged
}
