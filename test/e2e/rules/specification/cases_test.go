package specification

import (
	"fmt"
	"strconv"
	"time"
)

// scenario holds the input series and rule groups of all test cases. The cases run concurrently,
// starting at begin.
type scenario struct {
	begin int64
	// tick is the time between two samples of a series. The cases use it as their unit of time.
	tick    time.Duration
	scripts []*script
	groups  []*group
}

// series adds an input series with the metric name "level" and the given labels to the scenario.
func (s *scenario) series(labels map[string]string, steps ...step) *script {
	added := &script{labels: with(map[string]string{"__name__": "level"}, labels), steps: steps}
	s.scripts = append(s.scripts, added)
	return added
}

// values returns an alert for each of the series whose value at the given time is above threshold.
// Each alert has the labels of its series.
func (s *scenario) values(at int64, threshold float64, series ...*script) (found []alert) {
	for _, one := range series {
		if v := one.at(int((at - s.begin) / s.tick.Milliseconds())); at >= s.begin && v > threshold {
			lset := with(one.labels)
			delete(lset, "__name__")
			found = append(found, alert{labels: lset, value: v})
		}
	}
	return found
}

// above completes r as a rule that alerts on series above threshold. text returns the expected
// expansion of the templated annotations for a value.
func (s *scenario) above(
	r rule, threshold float64, text func(value string) map[string]string, series ...*script,
) *rule {
	r.result = func(at int64, _ map[string]state) []alert {
		found := s.values(at, threshold, series...)
		for i := range found {
			a := &found[i]
			a.labels = with(a.labels, r.labels, map[string]string{"alertname": r.name})
			a.annotations = with(r.annotations, text(number(a.value)))
		}
		return found
	}
	return &r
}

func number(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) }

func plain(string) map[string]string { return nil }

// newScenario returns a scenario with all test cases. The first 24 ticks cover a short form of each
// case. Behavior that takes 15 minutes requires 80 ticks of 15 seconds.
func newScenario(begin int64, tick time.Duration, takeovers bool) *scenario {
	s := &scenario{begin: begin, tick: tick}
	s.addLifecycle()
	s.addReactivation()
	s.addNeverFiring()
	s.addShortFor()
	s.addRuleOrder(takeovers)
	s.addDuplicateLabels()
	if tick > time.Second {
		s.addDefaultInterval()
	}
	return s
}

// addLifecycle adds an alert that goes from pending to firing to resolved, and whose annotations
// change. Its input series has labels that the rule's labels and the labels of ALERTS must
// override.
func (s *scenario) addLifecycle() {
	series := s.series(map[string]string{
		"of": "life", "alertname": "other", "alertstate": "very_critical", "severity": "low",
	}, step{0, 3}, step{2, 11}, step{4, 15}, step{9, 19}, step{14, 9})
	s.groups = append(s.groups, &group{name: "life", ticks: 1, rules: []*rule{s.above(rule{
		name: "Life", expr: `level{of="life"} > 10`, ticks: 4, labels: map[string]string{"severity": "page"},
		annotations: map[string]string{"summary": "The value is {{ $value }} {{ .Value }}.", "plain": "It lives."},
	}, 10, func(value string) map[string]string {
		return map[string]string{"summary": fmt.Sprintf("The value is %[1]s %[1]s.", value)}
	}, series)}})
}

// addReactivation adds an alert that becomes active again while it is still being sent as resolved.
// Its input series ends while the alert fires.
func (s *scenario) addReactivation() {
	series := s.series(map[string]string{"of": "again"},
		step{0, 3}, step{1, 11}, step{8, 5}, step{11, 15}, step{40, 5}, step{50, 12}, step{62, gone})
	s.groups = append(s.groups, &group{name: "again", ticks: 2, rules: []*rule{s.above(rule{
		name: "Again", expr: `level{of="again"} > 10`, ticks: 4,
	}, 10, plain, series)}})
}

// addNeverFiring adds an alert that only becomes pending, and an alert that is never active.
func (s *scenario) addNeverFiring() {
	series := s.series(map[string]string{"of": "pending"}, step{0, 3}, step{2, 11}, step{10, 9},
		step{18, 12}, step{29, 9})
	s.groups = append(s.groups, &group{name: "never fires", ticks: 1, rules: []*rule{
		s.above(rule{name: "Pending", expr: `level{of="pending"} > 10`, ticks: 12}, 10, plain, series),
		s.above(rule{name: "Never", expr: `level{of="pending"} > 99`}, 99, plain, series),
	}})
}

// addShortFor adds alerts with a zero or short "for" duration, which use many template functions.
func (s *scenario) addShortFor() {
	series := s.series(map[string]string{"of": "short"},
		step{0, 3}, step{4, 15}, step{12, gone}, step{17, 11}, step{60, 9})
	for i := 1; i <= 2; i++ {
		s.series(map[string]string{"of": "templates", "id": strconv.Itoa(i)}, step{0, float64(10 * i)})
	}
	zero := s.above(rule{
		name: "Zero", expr: `level{of="short"} > 10`, labels: map[string]string{"kind": "{{ $labels.of | toUpper }}"},
		annotations: map[string]string{
			"numbers": `{{ humanize 1234567.0 }} {{ humanize1024 2048.0 }} {{ humanizeDuration 3725.5 }} {{ ` +
				`humanizePercentage 0.125 }} {{ humanizeTimestamp 1700000000.0 }}`,
			"queries": `{{ define "each" }}{{ .arg0 }}:{{ range .arg1 }} {{ label "id" . }}={{ value . }}{{ end }}{{ end }}` +
				`{{ template "each" (args "found" (query "level{of='templates'}" | sortByLabel "id")) }}, then {{ ` +
				`query "level{of='templates',id='2'}" | first | value }}`,
		},
	}, 10, func(string) map[string]string {
		return map[string]string{
			"numbers": "1.235M 2ki 1h 2m 5s 12.5% 2023-11-14 22:13:20 +0000 UTC",
			"queries": "found: 1=10 2=20, then 20",
		}
	}, series)
	baseResult := zero.result
	zero.result = func(at int64, before map[string]state) []alert {
		found := baseResult(at, before)
		for _, a := range found {
			a.labels["kind"] = "SHORT"
		}
		return found
	}
	small := s.above(rule{
		name: "Small", expr: `level{of="short"} > 13`, ticks: 1, annotations: map[string]string{
			"texts": `{{ title "the door" }} {{ toUpper "is" }} {{ toLower "OPEN" }} {{ stripPort "10.1.2.3:9100" }} ` +
				`{{ stripDomain "a.example.org:80" }} {{ reReplaceAll "(o+)" "<$1>" "foo bor" }} {{ if match ` +
				`"^a.*z$" "abcz" }}yes{{ end }} {{ parseDuration "1h30m" }}`,
			"optional": `{{ $externalLabels.none }}{{ .ExternalLabels.none }}{{ range query "level{of='templates'}" ` +
				`}}{{ strvalue . }}{{ end }}` +
				`{{ safeHtml "" }}{{ pathPrefix }}`,
			// Tmpl is omitted because Prometheus rejects it too.
			"links": `{{ $externalURL }} {{ .ExternalURL }} {{ graphLink "up" }} {{ tableLink "up" }}`,
		},
	}, 13, func(string) map[string]string {
		return map[string]string{
			"texts": "The Door IS open 10.1.2.3 a:80 f<oo> b<o>r yes 5400", "optional": "",
			"links": externalURL + " " + externalURL + " /graph?g0.expr=up&g0.tab=0 /graph?g0.expr=up&g0.tab=1",
		}
	}, series)
	s.groups = append(s.groups, &group{name: "short for", ticks: 2, rules: []*rule{zero, small}})
}

// addRuleOrder adds a rule whose alerts fire and resolve at different times, and two rules that
// read its ALERTS series. The reader above it must see the alerts of the previous evaluation.
//
// After a takeover, the last evaluation is repeated, and a rule then sees the results of the rules
// below it. The reader above is therefore omitted if takeovers is true.
func (s *scenario) addRuleOrder(takeovers bool) {
	first := s.above(rule{name: "First", expr: `level{of="order"} > 10`, ticks: 4, labels: map[string]string{"foo": "bar"}}, 10, plain, s.series(map[string]string{"of": "order", "variant": "one"}, step{0, 1}, step{2, 11}, step{50, 9}), s.series(map[string]string{"of": "order", "variant": "two"}, step{0, 1}, step{6, 11}, step{16, 9}), s.series(map[string]string{"of": "order", "variant": "three"}, step{0, 1}, step{15, 11}, step{40, 9}))
	reader := func(name string) *rule {
		r := &rule{
			name: name, expr: `count by (alertname, foo) (ALERTS{alertname="First",alertstate="firing"}) > 1`,
			labels:      map[string]string{"foo": "baz"},
			annotations: map[string]string{"summary": "{{ $value }} of {{ $labels.alertname }}, {{ .Labels.foo }}."},
		}
		r.result = func(_ int64, before map[string]state) []alert {
			count := 0
			for _, a := range before["First"].active {
				if a.firing {
					count++
				}
			}
			if count < 2 {
				return nil
			}
			return []alert{{
				labels: map[string]string{"alertname": name, "foo": "baz"}, value: float64(count),
				annotations: map[string]string{"summary": fmt.Sprintf("%d of First, bar.", count)},
			}}
		}
		return r
	}
	rules := []*rule{first, reader("After")}
	if !takeovers {
		rules = append([]*rule{reader("Before")}, rules...)
	}
	s.groups = append(s.groups, &group{name: "order", ticks: 2, rules: rules})
}

// addDuplicateLabels adds a rule that temporarily produces two alerts with the same labels, which
// is an evaluation error.
func (s *scenario) addDuplicateLabels() {
	a := s.series(map[string]string{"of": "twice", "variant": "a"}, step{0, 1}, step{3, 11}, step{19, 1})
	b := s.series(map[string]string{"of": "twice", "variant": "b"}, step{0, 1}, step{8, 12}, step{13, 1})
	s.groups = append(s.groups, &group{name: "twice", ticks: 1, rules: []*rule{
		s.above(rule{name: "Twice", expr: `level{of="twice"} > 10`, labels: map[string]string{"variant": "same"}}, 10,
			plain, a, b),
		s.above(rule{name: "Beside", expr: `level{of="twice"} > 10`}, 10, plain, a, b),
	}})
}

// addDefaultInterval adds a rule group without an explicit evaluation interval.
func (s *scenario) addDefaultInterval() {
	series := s.series(map[string]string{"of": "default"}, step{0, 1}, step{8, 11}, step{30, 1})
	s.groups = append(s.groups, &group{name: "default", rules: []*rule{
		s.above(rule{name: "Default", expr: `level{of="default"} > 10`}, 10, plain, series),
	}})
}
