package templates

import (
	"fmt"
	"strings"
	"text/template/parse"

	"github.com/prometheus/prometheus/model/rulefmt"
)

// namePrefix precedes the name of the alert in the name that Prometheus gives to a template.
const namePrefix = "__alert_"

// Validate returns an error if a label or an annotation of the named alert is not a valid template.
// Unlike Prometheus' validation, its cost is linear in the length of the text.
func Validate(alert, text string) error {
	if !strings.Contains(text, "{{") {
		return nil
	}
	_, err := parseText(namePrefix+alert, text)
	return err
}

// ValidateCount returns an error if New would drop labels or annotations of an alerting rule.
func ValidateCount(groupLabels map[string]string, rule rulefmt.Rule) error {
	count := len(groupLabels)
	for name := range rule.Labels {
		if _, overrides := groupLabels[name]; !overrides {
			count++
		}
	}
	if max(count, len(rule.Annotations)) > maxTemplates {
		return fmt.Errorf("the rule has %d labels, including the group's labels, and %d annotations; "+
			"it may have at most %d of each", count, len(rule.Annotations), maxTemplates)
	}
	return nil
}

// parseText returns the syntax trees of a template and of the templates that it defines. It rejects
// functions that are not in allowedFunctions. The parser cannot be canceled, so parseText first
// checks the limits that bound the parser's time and recursion.
func parseText(name, text string) (map[string]*parse.Tree, error) {
	if err := checkLength(text); err != nil {
		return nil, err
	}
	if err := checkVariables(text); err != nil {
		return nil, err
	}
	return parseTrees(name, declarations+text, functionNames())
}

// parseTrees must be used instead of parse.Parse. The parser and the executor insert the name into the format of
// their errors, where a name such as "%9999999v" would allocate megabytes without metering.
func parseTrees(name, text string, functions map[string]any) (map[string]*parse.Tree, error) {
	escaped := strings.ReplaceAll(name, "%", "%%")
	trees, err := parse.Parse(escaped, text, "", "", functions)
	if err == nil && trees[name] == nil {
		trees[name] = trees[escaped]
		trees[name].Name = name
		delete(trees, escaped)
	}
	return trees, err
}

func checkLength(text string) error {
	if len(text) > maxText {
		return fmt.Errorf("template has %d bytes, which exceeds the limit of %d", len(text), maxText)
	}
	return nil
}

func checkVariables(text string) error {
	if n := countVariables(text); n > maxVariables {
		return fmt.Errorf("template has %d uses of variables ($), which exceeds the limit of %d", n, maxVariables)
	}
	return nil
}

// countVariables returns an upper bound for the number of declarations and uses of variables.
func countVariables(text string) int {
	_, actions, _ := strings.Cut(text, "{{")
	return strings.Count(actions, "$")
}
