package delivery

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	htmltemplate "html/template"
	"maps"
	"net/url"
	"slices"
	"strings"
	"sync"
	texttemplate "text/template"
	"time"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/alertmanager/template"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
	"github.com/duramendb/duramen/tenant/inputcost/yamlcost"
)

const (
	stubFunction = "duramen_field"
	// maxShortBytes limits an address, a route label, and a list that an integration splits.
	maxShortBytes = 16 << 10
	// fewAlerts is the number of alerts in a default text that is too large with all alerts.
	fewAlerts = 100
	// maxPagerDutyBytes is the size of an event above which Alertmanager removes its details.
	maxPagerDutyBytes = 512_000

	teamTime     = 100 * time.Microsecond // for Alertmanager's expansion of an Opsgenie team
	yamlByteTime = 10 * time.Nanosecond   // for each byte that parsing YAML allocates

	subjectTemplate = `{{ template "__subject" . }}`
)

var (
	errAddress = errors.New("a template for the recipient or the credentials failed")
	errNotYAML = errors.New("output is not YAML")
)

// expander runs the templates of an attempt within limits. In the settings that Alertmanager receives, each
// template is replaced with a stub that calls the expander.
type expander struct {
	*attempt

	settings config.Receiver
	template *template.Template
	stubs    []stub

	labels    model.LabelSet // the expanded route labels
	labelData *template.Data // set while the route labels are expanded

	// The budgets are separate, so that an expensive text cannot prevent the delivery of the default text.
	texts, addresses, defaults, shortDefaults func() *templates.Renderer
}

// stub is a template in the settings of an integration.
type stub struct {
	amconfig.Field

	text string
}

func newExpander(a *attempt) (_ *expander, err error) {
	size := a.textBytes()
	if err := a.memory.add(int64(attemptBytes + textCopies*size)); err != nil {
		return nil, err
	}
	e := &expander{attempt: a, labels: model.LabelSet{}}
	renderer := func(library *templates.Library) func() *templates.Renderer {
		return sync.OnceValue(func() *templates.Renderer {
			return library.NewRenderer(a.network.ctx, templates.RenderOptions{
				Tenant: a.Tenant, AlertBytes: size, Reserve: a.memory.borrow, RouteLabel: e.routeLabel,
			})
		})
	}
	e.texts, e.addresses = renderer(&a.Config.Templates), renderer(&a.Config.Templates)
	e.defaults, e.shortDefaults = renderer(&templates.Library{}), renderer(&templates.Library{})

	e.template, err = template.New(func(text *texttemplate.Template, html *htmltemplate.Template) {
		text.Funcs(map[string]any{stubFunction: func(i int, data *template.Data) (string, error) {
			return e.expand(e.stubs[i], false, data)
		}})
		html.Funcs(map[string]any{stubFunction: func(i int, data *template.Data) (htmltemplate.HTML, error) {
			escaped, err := e.expand(e.stubs[i], true, data)
			return htmltemplate.HTML(escaped), err
		}})
	})
	if err != nil {
		return nil, err
	}
	e.template.ExternalURL = cmp.Or(a.ExternalURL, &url.URL{})

	settingsBytes := 0
	e.settings = a.Integration.Rewrite(func(f amconfig.Field, text string) string {
		settingsBytes += labelBytes + templates.EscapedBytes(text)
		a.secrets.add(f, text)
		a.noteSetting(f, text)
		if a.Config.Operator {
			a.secrets.addFile(f, text)
		}
		mayBeHTML := f.Path == "html" || f.Path == "message" // Even constant HTML is expensive to analyze.
		needsLimits := strings.Contains(text, "{{") || mayBeHTML || f.IsStructured() && !f.Key || isOpsgenieList(f)
		if !f.IsTemplate() || !needsLimits {
			return text
		}
		e.stubs = append(e.stubs, stub{f, text})
		return fmt.Sprintf("{{%s %d .}}", stubFunction, len(e.stubs)-1)
	})
	e.expandRouteLabels()
	return e, a.memory.add(int64(textCopies * settingsBytes))
}

// expandRouteLabels omits a label whose template fails, as Alertmanager does.
func (e *expander) expandRouteLabels() {
	if e.Route == nil || len(e.Route.RouteOpts.Labels) == 0 {
		return
	}
	defer e.countTime(time.Now())
	e.labelData = e.template.Data(e.Integration.Receiver, e.GroupLabels, e.Route.RouteOpts.Labels,
		notify.ReasonUnknown.String(), e.Alerts...)
	for _, name := range slices.Sorted(maps.Keys(e.labelData.RouteLabels)) {
		if _, err := e.routeLabel(name); err != nil {
			e.warn("omitted the route label %s: %v", name, err)
		}
	}
	e.labelData = nil
}

// routeLabel returns an expanded route label. The depth limit of templates ends a cycle of labels.
func (e *expander) routeLabel(name string) (text string, err error) {
	if value, ok := e.labels[model.LabelName(name)]; ok || e.labelData == nil {
		return string(value), nil
	}
	text, ok := e.labelData.RouteLabels[name]
	if !ok {
		return "", nil
	}
	if strings.Contains(text, "{{") {
		text, err = e.texts().Render(text, false, e.labelData)
	}
	if err := cmp.Or(err, checkShort(text)); err != nil {
		return "", err
	}
	e.labels[model.LabelName(name)] = model.LabelValue(text)
	return text, e.memory.add(int64(textCopies * templates.EscapedBytes(text)))
}

// expand returns the output of a template, or the default text. If it fails, it aborts the attempt, because the
// Slack and email integrations would send an incomplete message.
func (e *expander) expand(s stub, html bool, data *template.Data) (text string, err error) {
	defer e.countTime(time.Now())
	if s.IsAddress() {
		if text, err = e.render(e.addresses(), s, html, data); err != nil {
			err = fmt.Errorf("%w: %s: %w", errAddress, s.Path, s.TemplateError(err))
		}
		e.secrets.add(s.Field, text)
	} else if text, err = e.render(e.texts(), s, html, data); err != nil && e.memory.denied() == nil {
		text, err = e.fallBack(s, html, data, err), nil
	}

	if err := cmp.Or(e.memory.denied(), err, e.network.ctx.Err()); err != nil {
		e.network.abort(err)
		return "", err
	}
	return text, nil
}

// fallBack returns the default text for a template that has failed with cause.
func (e *expander) fallBack(s stub, html bool, data *template.Data, cause error) string {
	if html || strings.Contains(s.text, "{{") { // A constant can fail because other templates have used the budget.
		s.text = e.defaultTemplate(s.Field)
	}
	if text, err := e.render(e.defaults(), s, html, data); err == nil {
		e.warn("sent the default for %s: %v", s.Path, cause)
		return text
	}

	short := *data
	short.Alerts = data.Alerts[:min(len(data.Alerts), fewAlerts)]
	if text, err := e.render(e.shortDefaults(), s, html, &short); err == nil {
		e.warn("sent the default for %s with %d of %d alerts: %v", s.Path, len(short.Alerts), len(data.Alerts), cause)
		return text
	}
	e.warn("sent only the number of alerts for %s: %v", s.Path, cause)
	return fmt.Sprintf("%d alerts (%s)", len(data.Alerts), data.Status)
}

func (e *expander) defaultTemplate(f amconfig.Field) string {
	switch text := e.Integration.Default(f.Path); {
	case text != "":
		return text
	case f.Kind == "pagerduty" && f.Path == "severity":
		return "error" // PagerDuty rejects an event without a severity.
	case f.Kind == "email" && f.Path == "text":
		return subjectTemplate + "\n" + `{{ template "__text_alert_list" .Alerts }}`
	case f.Kind == "webhook" && f.Path == "payload" && !f.Key:
		return "{{ toJson . }}"
	case f.Kind == "webhook", f.Kind == "sns":
		return subjectTemplate
	}
	return ""
}

// render runs a template, and charges the work that the integration does with the output.
func (e *expander) render(r *templates.Renderer, s stub, html bool, data *template.Data) (text string, err error) {
	if text = s.text; html || strings.Contains(text, "{{") {
		text, err = r.Render(text, html, data)
	}
	switch {
	case err != nil:
	case s.IsStructured() && !s.Key:
		text, err = e.checkYAML(r, text)
	case s.Path == "responders.name" && strings.Contains(text, "{{"):
		// Alertmanager expands the names of teams a second time, which would run a template without limits.
		err = errors.New("the name of a responder must not contain {{")
	case isOpsgenieList(s.Field):
		err = cmp.Or(checkShort(text), r.Charge(time.Duration(strings.Count(text, ","))*teamTime))
	case s.IsAddress():
		err = checkShort(text)
	}
	if err != nil {
		return "", err
	}
	return text, e.memory.add(int64(textCopies * templates.EscapedBytes(text)))
}

// checkYAML bounds the cost of an output that Alertmanager parses as YAML. It returns an equivalent text.
func (e *expander) checkYAML(r *templates.Renderer, text string) (string, error) {
	if e.Integration.Kind == "pagerduty" && len(text) > 2*maxPagerDutyBytes {
		return strings.Repeat("x", maxPagerDutyBytes), nil // Alertmanager would parse the text and then remove it.
	}
	document := yamlcost.Document{
		Name: "template output", Advice: "send fewer alerts", MaxBytes: amconfig.MaxBytes,
		SyntaxError: func(error) error { return errNotYAML },
	}
	admit := func(bytes int64) error {
		if err := r.Charge(time.Duration(bytes) * yamlByteTime); err != nil {
			return err
		}
		return e.memory.add(bytes)
	}

	body := []byte(strings.ToValidUTF8(text, "\uFFFD"))
	mayHaveAliases := strings.Contains(text, "&") && strings.Contains(text, "*")
	if !mayHaveAliases || json.Valid(body) {
		bytes, err := document.CheckText(body)
		return string(body), cmp.Or(err, admit(bytes))
	}
	_, err := document.Parse(body, func(bytes int64) error { return admit(textCopies * bytes) })
	if errors.Is(err, errNotYAML) { // Alertmanager's parser might accept a part of the text.
		body, err = json.Marshal(text)
	}
	return string(body), err
}

// isOpsgenieList reports whether Alertmanager splits the output at commas.
func isOpsgenieList(f amconfig.Field) bool {
	return f.Kind == "opsgenie" && (f.Path == "responders.name" || f.Path == "tags" || f.Path == "actions")
}

func checkShort(text string) error {
	if len(text) > maxShortBytes {
		return fmt.Errorf("template output exceeds the limit of %d bytes", maxShortBytes)
	}
	return nil
}
