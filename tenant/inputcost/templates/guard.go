// Package templates limits the cost of expanding the labels and annotations of alerting rules.
// These are Go templates that tenants write and that run inside the ruler, where they can loop, run
// queries and build large strings.
//
// Every template with an action is metered: this package expands it to the same result as
// Prometheus, but within limits on time, memory and queries.
//
// New prepares a rule group and returns its Guard. Package ruler evaluates the group with the query
// function from Guard.Query.
//
// Library and Renderer apply the same kinds of limits to the notification templates of Alertmanager.
package templates

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Options configures the template expansion for one rule group. The function fields are called at
// each evaluation.
type Options struct {
	// ExternalURL and ExternalLabels are available to templates. ExternalURL must not be nil.
	ExternalURL    *url.URL
	ExternalLabels labels.Labels
	// QueryOffset returns the default query offset, like
	// rules.ManagerOptions.DefaultRuleQueryOffset.
	QueryOffset func() time.Duration
	// MaxAlerts returns the maximum number of alerts per rule. Zero means no limit.
	MaxAlerts func() int
}

// Guard limits the cost of the templates of one rule group. A template that exceeds a limit expands
// to an error message, and its alert still fires. A Guard is safe for concurrent use.
type Guard struct {
	options Options
	offset  *model.Duration  // query offset of the group; nil selects the default
	rules   []*ruleTemplates // by position in the group; nil for a recording rule
}

// ruleTemplates holds the label and annotation templates of one alerting rule. This package expands
// these templates in place of Prometheus, so that it can limit their resource use.
type ruleTemplates struct {
	alert                         string
	labels, annotations           []*meteredTemplate
	plainLabels, plainAnnotations labels.Labels
	truncation                    error
}

// New prepares a rule group so that its templates run within resource limits. It returns a Guard,
// which expands the templates, and a copy of the group for Prometheus to load. In the
// copy, each template is replaced with a lookup of the Guard's output. Its alerting rules already
// include the group's labels. The caller must not add them again, because they are not rewritten.
//
// The result is deterministic. The original group is not modified, and is the version to show to
// users.
func New(definition rulefmt.RuleGroup, options Options) (*Guard, rulefmt.RuleGroup) {
	g := &Guard{options: options, offset: definition.QueryOffset, rules: make([]*ruleTemplates, len(definition.Rules))}

	group := definition
	group.Rules = slices.Clone(definition.Rules)
	for i := range group.Rules {
		rule := &group.Rules[i]
		if rule.Alert == "" {
			continue
		}
		if len(group.Labels) > 0 {
			own := rule.Labels
			rule.Labels = maps.Clone(group.Labels)
			maps.Copy(rule.Labels, own)
		}

		texts := &ruleTemplates{alert: rule.Alert, truncation: ValidateCount(nil, *rule)}
		rule.Labels, texts.labels = rewrite(rule.Alert, "label", rule.Labels)
		rule.Annotations, texts.annotations = rewrite(rule.Alert, "annotation", rule.Annotations)
		texts.plainLabels = plainTexts(rule.Labels, texts.labels)
		texts.plainAnnotations = plainTexts(rule.Annotations, texts.annotations)
		g.rules[i] = texts
	}
	return g, group
}

// Truncation returns an error if New dropped labels or annotations of the rule with the given index.
func (g *Guard) Truncation(rule int) error {
	if rule >= len(g.rules) || g.rules[rule] == nil {
		return nil
	}
	return g.rules[rule].truncation
}

// rewrite replaces the label or annotation templates of an alerting rule with stubs,
// because Prometheus would run them without resource limits. The Guard runs the originals with
// limits, and each stub only fetches the output. The results are:
//   - rewritten: a copy of texts that contains the stubs.
//   - metered: the original templates, for the Guard to run.
func rewrite(alert, kind string, texts map[string]string) (rewritten map[string]string, metered []*meteredTemplate) {
	templateName := namePrefix + alert
	plainBytes := 0
	rewritten = maps.Clone(texts)
	for i, name := range slices.Sorted(maps.Keys(texts)) {
		if i >= maxTemplates {
			delete(rewritten, name)
			continue
		}
		text := texts[name]
		if err := checkLength(text); err != nil {
			rewritten[name] = errorText(err)
			continue
		}

		plain := !strings.Contains(text, "{{")
		if plain && len(text) <= maxScalarSize {
			continue
		}
		if plain && plainBytes+len(text) <= maxPlainBytes {
			plainBytes += len(text)
			continue
		}

		p := &meteredTemplate{name: templateName, field: name, text: text}
		p.key = fmt.Sprintf("%x", sha256.Sum256([]byte(kind+"\x00"+name+"\x00"+text)))[:32]
		metered = append(metered, p)
		// The stub fetches the output from the Guard through the "query" template function.
		rewritten[name] = fmt.Sprintf(`%s%q $labels) | first | label "text"}}`, stubPrefix, p.key)
	}
	return rewritten, metered
}

const stubPrefix = `{{query (printf "%s %q" `

// RemoveStubs corrects the samples of an evaluation in place. If a label expands to nothing, Prometheus omits it
// from the alert, but writes its unexpanded template to ALERTS and ALERTS_FOR_STATE. The alert could not be restored
// from such a series.
func RemoveStubs(rule *rules.AlertingRule, samples promql.Vector) {
	for i, sample := range samples {
		var names []string
		sample.Metric.Range(func(l labels.Label) {
			if strings.HasPrefix(l.Value, stubPrefix) && l.Value == rule.Labels().Get(l.Name) {
				names = append(names, l.Name)
			}
		})
		if names != nil {
			samples[i].Metric = labels.NewBuilder(sample.Metric).Del(names...).Labels()
		}
	}
}

// outputs holds the texts produced by expanding an alerting rule's templates in one evaluation.
// There is one text for each template and alert.
type outputs struct {
	alerts map[string]int // index of each alert, by the quoted labels of its series
	texts  map[string][]string
}

// Query wraps the query function of the rule with the given index. After an alerting rule's query
// returns, the wrapper expands the rule's templates for all alerts, within resource limits.
//
// The wrapper fails with errkind.Unprocessable if the rule has too many alerts. It also fails if a
// query inside a label template returns a retryable error. Otherwise, the error text would become
// the label's value and create a different alert.
//
// After a cancellation, the rule's evaluation may fail with rules.ErrDuplicateAlertLabelSet.
//
// The wrapper is not safe for concurrent use, so each concurrent evaluation needs its own.
func (g *Guard) Query(rule int, next rules.QueryFunc, memory Memory) rules.QueryFunc {
	texts := g.rules[rule]
	if texts == nil {
		return next
	}

	var out outputs
	var vector promql.Vector
	return func(ctx context.Context, query string, at time.Time) (promql.Vector, error) {
		if key, alert, _ := strings.Cut(query, " "); out.texts[key] != nil {
			i := out.alerts[alert]
			if ctx.Err() != nil && i+1 < len(vector) {
				// Prometheus ignores ctx and the errors of templates, and its loop over the alerts can take a
				// minute. Only a duplicate ends that loop, which leaves the rule's alerts unchanged.
				vector[i+1] = vector[i]
			}
			return promql.Vector{{Metric: labels.FromStrings("text", out.texts[key][i])}}, nil
		}

		var err error
		if vector, err = next(ctx, query, at); err != nil {
			return nil, err
		}

		offset := g.options.QueryOffset()
		if g.offset != nil {
			offset = time.Duration(*g.offset)
		}
		if out, err = g.expand(ctx, texts, vector, at.Add(offset), next, &memoryMeter{memory: memory}); err != nil {
			return nil, err
		}
		return vector, memory.Admit(texts.alerts(vector, out))
	}
}

// expand expands a rule's label and annotation templates for each alert in vector.
func (g *Guard) expand(
	ctx context.Context, texts *ruleTemplates, vector promql.Vector, at time.Time, next rules.QueryFunc,
	memory *memoryMeter,
) (outputs, error) {
	if limit := g.options.MaxAlerts(); limit > 0 && len(vector) > limit {
		return outputs{}, errkind.New(errkind.Unprocessable,
			"expression returned %d alerts, which exceeds the limit of %d (max_alerts_per_rule); aggregate the "+
				"result or select fewer series, or %s", len(vector), limit, tenant.RaiseHint)
	}

	if len(vector) == 0 || len(texts.labels)+len(texts.annotations) == 0 {
		return outputs{}, nil
	}

	out := outputs{alerts: make(map[string]int, len(vector)), texts: map[string][]string{}}
	for i, sample := range vector {
		key := fmt.Sprintf("%q", sample.Metric.Map())
		if err := memory.add(len(key) + entryBytes*(1+len(texts.labels)+len(texts.annotations))); err != nil {
			return outputs{}, err
		}
		out.alerts[key] = i
	}
	if len(out.alerts) < len(vector) {
		return outputs{}, rules.ErrDuplicateAlertLabelSet
	}

	for _, e := range []expansion{{templates: texts.labels, isLabels: true}, {templates: texts.annotations}} {
		e.options, e.at, e.next, e.memory = &g.options, at, next, memory
		if err := e.run(ctx, vector, out.texts); err != nil {
			return outputs{}, err
		}
	}
	return out, nil
}
