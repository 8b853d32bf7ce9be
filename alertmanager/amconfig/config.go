// Package amconfig parses Alertmanager configurations at a bounded cost. A tenant's configuration cannot
// use the files, the environment or the cloud identity of the server.
//
// Decode and Parse read a tenant's configuration. LoadFile reads the operator's configuration.
package amconfig

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/config/common"
	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/inhibit"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/alertmanager/timeinterval"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

// MaxBytes limits the total size of a configuration and its template files.
const MaxBytes = 1 << 20

// Definition is a configuration as a tenant has submitted it. It contains secrets.
type Definition struct {
	Templates map[string]string `json:"templates,omitempty" yaml:"template_files"`
	Text      string            `json:"text" yaml:"alertmanager_config"`
}

// Config is a valid configuration. It is immutable.
type Config struct {
	Root           *dispatch.Route
	Intervals      *timeinterval.Intervener
	Inhibitions    []*inhibit.InhibitRule
	Receivers      []string                 // in the order of the configuration
	Integrations   map[string][]Integration // by receiver
	ResolveTimeout time.Duration
	Operator       bool  // true if the configuration comes from LoadFile
	Bytes          int64 // estimate of the retained memory
	Templates      templates.Library
	// ReceiverLabels holds the labels of each receiver, including "name".
	ReceiverLabels map[string]model.LabelSet
	// Warning describes the settings that have no effect, or is empty.
	Warning string

	redacted string
}

// Integration is one destination of a receiver.
type Integration struct {
	Receiver, Kind string
	Index          int // among the receiver's integrations of this kind
	SendResolved   bool

	settings *config.Receiver // has only this destination
}

// String returns a name such as "slack[0]".
func (in Integration) String() string { return fmt.Sprintf("%s[%d]", in.Kind, in.Index) }

// Empty returns a configuration whose only receiver, "none", has no integrations.
func Empty() *Config {
	c := newConfig(&config.Config{
		Global: new(config.DefaultGlobalConfig()), Route: &config.Route{Receiver: "none"},
		Receivers: []config.Receiver{{Name: "none"}},
	})
	c.redacted = "route:\n  receiver: none\nreceivers:\n- name: none\n"
	return c
}

func newConfig(parsed *config.Config) *Config {
	intervals := map[string][]timeinterval.TimeInterval{}
	for _, interval := range parsed.MuteTimeIntervals {
		intervals[interval.Name] = interval.TimeIntervals
	}
	for _, interval := range parsed.TimeIntervals {
		intervals[interval.Name] = interval.TimeIntervals
	}

	c := &Config{
		Root: dispatch.NewRoute(parsed.Route, nil), Intervals: timeinterval.NewIntervener(intervals),
		Integrations: map[string][]Integration{}, ResolveTimeout: time.Duration(parsed.Global.ResolveTimeout),
		ReceiverLabels: map[string]model.LabelSet{},
	}
	if !reflect.ValueOf(parsed.TracingConfig).IsZero() { // Upstream's example has this section.
		c.warn("the section tracing is ignored")
	}
	for _, rule := range parsed.InhibitRules {
		c.Inhibitions = append(c.Inhibitions, inhibit.NewInhibitRule(rule))
	}
	for _, receiver := range parsed.Receivers {
		c.Receivers = append(c.Receivers, receiver.Name)
		c.Integrations[receiver.Name] = split(receiver)
		lset := model.LabelSet{"name": model.LabelValue(receiver.Name)}
		for name, value := range receiver.Labels {
			lset[model.LabelName(name)] = model.LabelValue(value)
		}
		c.ReceiverLabels[receiver.Name] = lset
	}
	return c
}

func (c *Config) warn(text string) { c.Warning = strings.TrimPrefix(c.Warning+"; "+text, "; ") }

// Redacted returns a valid configuration with the routes, inhibit rules, time intervals and receiver names.
// It omits the settings of integrations, because any URL, header or payload can contain a secret.
func (c *Config) Redacted() string { return c.redacted }

// redact returns the text for Config.Redacted.
func redact(parsed *config.Config) string {
	public := config.Config{
		Global: &config.GlobalConfig{
			ResolveTimeout: parsed.Global.ResolveTimeout, SMTPRequireTLS: parsed.Global.SMTPRequireTLS,
		},
		Route: parsed.Route, InhibitRules: parsed.InhibitRules,
		MuteTimeIntervals: parsed.MuteTimeIntervals, TimeIntervals: parsed.TimeIntervals,
	}
	for _, receiver := range parsed.Receivers {
		public.Receivers = append(public.Receivers, config.Receiver{Name: receiver.Name})
	}

	for routes := []*config.Route{parsed.Route}; len(routes) > 0; routes = append(routes[1:], routes[0].Routes...) {
		spellEmptyPatterns(routes[0].MatchRE)
	}
	for _, rule := range parsed.InhibitRules {
		spellEmptyPatterns(rule.SourceMatchRE)
		spellEmptyPatterns(rule.TargetMatchRE)
	}
	return "# The settings of integrations are omitted.\n" + public.String()
}

// spellEmptyPatterns prevents Alertmanager from printing an empty pattern as null, which it cannot load.
func spellEmptyPatterns(patterns common.MatchRegexps) {
	for name, pattern := range patterns {
		pattern.Original = cmp.Or(pattern.Original, "(?:)")
		patterns[name] = pattern
	}
}

func split(receiver config.Receiver) (all []Integration) {
	for field, list := range reflect.ValueOf(receiver).Fields() {
		kind, ok := strings.CutSuffix(yamlName(field), "_configs")
		for i := 0; ok && i < list.Len(); i++ {
			settings := &config.Receiver{Name: receiver.Name}
			reflect.ValueOf(settings).Elem().FieldByIndex(field.Index).Set(list.Slice(i, i+1))
			all = append(all, Integration{
				Receiver: receiver.Name, Kind: kind, Index: i, settings: settings,
				SendResolved: list.Index(i).Interface().(notify.ResolvedSender).SendResolved(),
			})
		}
	}
	return all
}

// yamlName returns the key of a field. It returns "" for an inlined or embedded field.
func yamlName(field reflect.StructField) string {
	name, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
	if name == "" && options != "inline" && !field.Anonymous {
		return strings.ToLower(field.Name)
	}
	return name
}
