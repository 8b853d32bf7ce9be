package rulestore

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

// MaxGroupBytes limits the size of a rule group, both as YAML and after YAML aliases are expanded.
// It is enough for about 5,000 rules.
const MaxGroupBytes = 1 << 20

const (
	// maxCopiedBytes limits the result of copiedBytes.
	maxCopiedBytes = 4 * MaxGroupBytes
	// labelOverhead is the size in bytes of an entry in a map of labels, without the text.
	labelOverhead = 32

	// maxProblems and maxProblemBytes limit the error text for one rule group.
	maxProblems     = 25
	maxProblemBytes = 600
)

// maxInterval is the longest evaluation interval of a rule group. It ensures that multiples of the
// interval do not overflow a time.Duration.
const maxInterval = model.Duration(366 * 24 * time.Hour)

// postedGroup is a rule group as sent by a client. It includes the fields that Cortex and Mimir
// support in addition to Prometheus' fields.
type postedGroup struct {
	Spec `yaml:",inline"`

	EvaluationDelay model.Duration `yaml:"evaluation_delay"`
	Align           bool           `yaml:"align_evaluation_time_on_interval"`
}

// ruleNodes holds the YAML positions of the rules of a group. A null rule is nil, whereas the decoder
// omits it from postedGroup.
type ruleNodes struct {
	Rules []*ruleNode `yaml:"rules"`
}

// ruleNode is the part of rulefmt.RuleNode that error messages need.
type ruleNode struct{ Record, Alert, Expr yaml.Node }

// checkSupported returns an error if a rule group sets a Cortex or Mimir option that Duramen does
// not support. Silently ignoring such an option would produce results that the rule's author does
// not expect.
func (g *postedGroup) checkSupported() error {
	switch {
	case g.EvaluationDelay != 0:
		return errors.New("evaluation_delay is not supported; use query_offset, which is equivalent")
	case g.Align:
		return errors.New("align_evaluation_time_on_interval is not supported because evaluations are spread over " +
			"the interval; remove the field")
	}
	return nil
}

// validate returns the joined errors of a group. nodes provides the YAML positions of the rules.
func (g *postedGroup) validate(nodes []*ruleNode, expressions parser.Parser) error {
	var sourceErr error
	for _, id := range g.SourceTenants {
		if tenant.ValidateID(id) != nil || strings.HasSuffix(id, "*") {
			sourceErr = fmt.Errorf("group %.200q: source_tenants has the invalid tenant ID %.150q; list each tenant "+
				"by its exact ID", g.Name, id)
			break
		}
	}
	return errors.Join(g.checkSupported(), sourceErr, validateGroup(&g.RuleGroup, nodes, expressions))
}

// parseGroup parses and validates one rule group in YAML, as Prometheus does. An oversized group
// causes an errkind.TooLarge error. An invalid group causes an errkind.Invalid error that lists
// the problems with their positions.
func parseGroup(body []byte, expressions parser.Parser, admit admitStep) (Spec, error) {
	var g postedGroup
	root, err := decodeUntrusted(body, &g, admit)
	if err != nil {
		return Spec{}, err
	}
	var nodes ruleNodes
	if err := root.Decode(&nodes); err != nil {
		return Spec{}, invalidYAML(err)
	}
	if i := slices.Index(nodes.Rules, nil); i >= 0 {
		return Spec{}, errkind.New(errkind.Invalid, "group %.200q: rule %d is empty", g.Name, i+1)
	}

	size := textBytes(&g.RuleGroup)
	for _, id := range g.SourceTenants {
		size += len(id)
	}
	if size > MaxGroupBytes { // YAML aliases can make the group larger than the body.
		return Spec{}, groupTooLarge(MaxGroupBytes, "bytes after expanding YAML aliases")
	}
	if copiedBytes(&g.RuleGroup) > maxCopiedBytes {
		return Spec{}, groupTooLarge(maxCopiedBytes,
			"bytes after copying the group labels to each rule, and the alert name to each template")
	}
	admitted := &admittedParser{Parser: expressions, admit: admit}
	if err := g.validate(nodes.Rules, admitted); err != nil {
		return Spec{}, cmp.Or(admitted.err, errkind.Wrap(errkind.Invalid, err))
	}
	return g.Spec, nil
}

// ParseAlertingRule parses one alerting rule of a tenant in YAML or JSON, and validates it like a stored rule.
// The body must not exceed MaxGroupBytes. Before each step, admit receives the additional memory in bytes. Its
// error is returned unchanged.
func ParseAlertingRule(body []byte, expressions parser.Parser, admit func(bytes int64) error) (rulefmt.Rule, error) {
	var rule rulefmt.Rule
	root, err := decodeUntrusted(body, &rule, admit)
	if err != nil {
		return rule, err
	}
	if rule.Alert == "" {
		return rule, errkind.New(errkind.Invalid, "rule must be one alerting rule with the fields alert and expr")
	}
	var node ruleNode
	if err := root.Decode(&node); err != nil {
		return rule, invalidYAML(err)
	}

	g := &rulefmt.RuleGroup{Name: "preview", Rules: []rulefmt.Rule{rule}}
	if textBytes(g) > MaxGroupBytes || copiedBytes(g) > maxCopiedBytes {
		return rule, groupTooLarge(MaxGroupBytes, "bytes after expanding YAML aliases and copying the alert name")
	}
	admitted := &admittedParser{Parser: expressions, admit: admit}
	if err := validateGroup(g, []*ruleNode{&node}, admitted); err != nil {
		return rule, cmp.Or(admitted.err, errkind.Wrap(errkind.Invalid, err))
	}
	return rule, nil
}

// admittedParser treats each expression as a step. After a denial, it rejects all expressions.
type admittedParser struct {
	parser.Parser

	admit   admitStep
	largest int64 // Only one syntax tree exists at a time.
	err     error
}

// ParseExpr implements parser.Parser.
func (p *admittedParser) ParseExpr(text string) (parser.Expr, error) {
	growth := max(0, rulememory.ParsedBytes(text)-p.largest)
	p.largest += growth
	if p.err == nil {
		p.err = p.admit(growth)
	}
	if p.err != nil {
		return nil, p.err
	}
	return p.Parser.ParseExpr(text)
}

// invalidYAML converts a YAML decoding error into an Invalid error, and replaces Go type names with
// terms that users know.
func invalidYAML(err error) error {
	var found problems
	if typeErr := (*yaml.TypeError)(nil); errors.As(err, &typeErr) {
		for i := 0; i < len(typeErr.Errors) && !found.full(); i++ {
			found.addf("%s", typeErr.Errors[i])
		}
	} else {
		found.addf("%v", err)
	}
	return errkind.New(errkind.Invalid, "%s", strings.NewReplacer(" in type rulestore.fileFields", " in a rule group",
		" in type rulestore.postedGroup", " in a rule group", " in type rulefmt.Rule",
		" in a rule").Replace(errors.Join(found...).Error()))
}

// problems collects validation errors. It limits their number and length, because each can quote the input.
type problems []error

func (p *problems) full() bool { return len(*p) > maxProblems }

func (p *problems) addf(format string, args ...any) {
	switch {
	case p.full():
	case len(*p) == maxProblems:
		*p = append(*p, errors.New("further errors are omitted"))
	default:
		text := fmt.Sprintf(format, args...)
		if half := maxProblemBytes / 2; len(text) > maxProblemBytes {
			text = strings.ToValidUTF8(text[:half]+"..."+text[len(text)-half:], "")
		}
		*p = append(*p, errors.New(text))
	}
}

// validateGroup checks a rule group with Prometheus' validation and Duramen's additional
// restrictions, and returns the errors joined. nodes provides the YAML positions of the rules.
func validateGroup(g *rulefmt.RuleGroup, nodes []*ruleNode, expressions parser.Parser) error {
	var found problems
	// A group named "." or ".." could not be addressed in a URL path.
	if g.Name == "" || g.Name == "." || g.Name == ".." {
		found.addf(`rule group name must not be empty, "." or ".."`)
	}
	if g.Interval > 0 && time.Duration(g.Interval) < time.Second {
		found.addf("group %.200q: interval is %s; must be at least 1s", g.Name, g.Interval)
	}
	for s := range groupStrings(g) {
		// The YAML tag !!binary can produce such a string. JSON, the stored format, would alter it.
		if !utf8.ValidString(s) {
			found.addf("group %.200q: %.100q is not valid UTF-8", g.Name, s)
		}
	}
	for name, value := range g.Labels {
		if !model.UTF8Validation.IsValidLabelName(name) || name == model.MetricNameLabel ||
			!model.LabelValue(value).IsValid() {
			found.addf("group %.200q: invalid label %q: %q (name and value must be valid UTF-8, and the name must "+
				"not be empty or __name__)", g.Name, name, value)
		}
	}

	groupName := fmt.Sprintf("%.200s", g.Name)
	for i := 0; i < len(g.Rules) && !found.full(); i++ {
		r, node := g.Rules[i], rulefmt.RuleNode{}
		if i < len(nodes) {
			node = rulefmt.RuleNode{Record: nodes[i].Record, Alert: nodes[i].Alert, Expr: nodes[i].Expr}
		}
		ruleName := fmt.Sprintf("%.200s", r.Record+r.Alert)
		if r.Alert != "" {
			where := fmt.Sprintf("group %q, rule %d, %q: ", groupName, i+1, ruleName)
			if err := templates.ValidateCount(g.Labels, r); err != nil {
				found.addf("%s%v", where, err)
			}
			r.Labels = found.checkTemplates(where+"label", ruleName, r.Labels)
			r.Annotations = found.checkTemplates(where+"annotation", ruleName, r.Annotations)
		}
		for _, ruleErr := range r.Validate(node, model.UTF8Validation, expressions) {
			found.addf("%v", &rulefmt.Error{Group: groupName, Rule: i + 1, RuleName: ruleName, Err: ruleErr})
		}
	}
	return errors.Join(append(found, validateInterval(g))...)
}

// checkTemplates validates the labels or annotations of an alerting rule in place of Prometheus, which
// would parse them without limits. It returns the names that Prometheus may reject, with empty texts.
func (p *problems) checkTemplates(where, alert string, texts map[string]string) map[string]string {
	unchecked := map[string]string{}
	for name, text := range texts {
		if err := templates.Validate(alert, text); err != nil {
			p.addf("%s %q: %v", where, name, err)
		}
		if !model.UTF8Validation.IsValidLabelName(name) || name == model.MetricNameLabel {
			unchecked[name] = ""
		}
	}
	return unchecked
}

func validateInterval(g *rulefmt.RuleGroup) error {
	if g.Interval > maxInterval {
		return fmt.Errorf("group %.200q: interval is %s; must be at most one year", g.Name, g.Interval)
	}
	return nil
}

// textBytes returns the total length of the strings of a group.
func textBytes(g *rulefmt.RuleGroup) (n int) {
	for s := range groupStrings(g) {
		n += len(s)
	}
	return n
}

// copiedBytes returns the size of the strings that a group defines once, but that the ruler repeats.
func copiedBytes(g *rulefmt.RuleGroup) (n int) {
	for name, value := range g.Labels {
		n += len(g.Rules) * (len(name) + len(value) + labelOverhead)
	}
	for _, r := range g.Rules {
		n += len(r.Alert) * (len(g.Labels) + len(r.Labels) + len(r.Annotations))
	}
	return n
}

// groupStrings yields every string of a group, including map keys.
func groupStrings(g *rulefmt.RuleGroup) iter.Seq[string] {
	return func(yield func(string) bool) {
		pairs := func(m map[string]string) bool {
			for name, value := range m {
				if !yield(name) || !yield(value) {
					return false
				}
			}
			return true
		}
		more := yield(g.Name) && pairs(g.Labels)
		for i := 0; more && i < len(g.Rules); i++ {
			r := &g.Rules[i]
			more = yield(r.Record) && yield(r.Alert) && yield(r.Expr) && pairs(r.Labels) && pairs(r.Annotations)
		}
	}
}

// ParseFile parses a Prometheus rule file. Like Prometheus, it reads only the first YAML document
// and logs a warning if there are more. If the file is invalid, the error lists every problem with
// its position and is classified as errkind.Invalid. The content must be trusted.
//
// Unlike the API, ParseFile accepts a rule with too many labels or annotations, because an error would
// discard all rules of the file. Each evaluation of such a rule reports the dropped labels.
func ParseFile(content []byte, expressions parser.Parser, log *slog.Logger) ([]rulefmt.RuleGroup, error) {
	groups, errs := rulefmt.Parse(content, false, model.UTF8Validation, expressions, log)
	// Prometheus parses the content twice, so a YAML syntax error is reported twice.
	if len(errs) == 2 && errs[0].Error() == errs[1].Error() {
		errs = errs[:1]
	}
	if len(errs) == 0 {
		for i := range groups.Groups {
			errs = append(errs, validateInterval(&groups.Groups[i]))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, errkind.Wrap(errkind.Invalid, err)
	}
	return groups.Groups, nil
}
