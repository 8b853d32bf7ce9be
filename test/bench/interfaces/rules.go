package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const (
	ruleGroups, rulesPerGroup = 50, 6
	ruleInterval              = 4 * time.Second
)

// ruleTemplate has 3 recording rules and 3 alerts, of which one is active.
const ruleTemplate = `name: NAME
interval: %v
query_offset: %ds
rules:
- record: 'NAME:requests'
  expr: 'sum by (job, code) (rate(http_requests_total{$}[5m]))'
- record: 'NAME:latency'
  expr: 'histogram_quantile(0.99, sum by (job, le) (rate(http_request_duration_seconds_bucket{$}[5m])))'
- record: 'NAME:cpu'
  expr: 'rate(container_cpu_usage_seconds_total{$}[5m]) * on (pod) group_left (node) kube_pod_info{$}'
- alert: NAME_down
  for: 1h
  expr: 'up{$} == 0'
- alert: NAME_errors
  for: 1h
  expr: 'sum(NAME:requests{code="500"}) / sum(NAME:requests) > 0.5'
- alert: NAME_memory
  for: 1h
  expr: 'max(container_memory_working_set_bytes{$}) > 0'
  annotations: {summary: '{{ $value | humanize }} bytes'}`

// ruleCase describes a row of rule evaluations.
type ruleCase struct {
	row

	namespace string
	matcher   string // The last digit of the group's number replaces the N.
}

var ruleCases = []ruleCase{
	{row{name: "300 rules, small", unit: "rule"}, "small", `job="app-N"`},
	{row{name: "300 rules, large", unit: "rule", large: true}, "large", `namespace=~"team-.*N"`},
}

func (b *bench) selectRules() []ruleCase {
	return slices.DeleteFunc(slices.Clone(ruleCases), func(c ruleCase) bool { return !b.only.MatchString(c.name) })
}

// groups returns the rule groups in YAML.
func (c ruleCase) groups(offset time.Duration) []string {
	template := fmt.Sprintf(ruleTemplate, ruleInterval, int(offset.Seconds()))
	groups := make([]string, ruleGroups)
	for g := range groups {
		named := strings.ReplaceAll(template, "NAME", fmt.Sprint(c.namespace, g))
		groups[g] = expand(named, strings.ReplaceAll(c.matcher, "N", fmt.Sprint(g%10)))
	}
	return groups
}

// runRules lets the servers evaluate the same rules during the same time. The only peer is
// Prometheus, because VictoriaMetrics needs a second program for rules.
func (b *bench) runRules(ctx context.Context, servers []*server, c ruleCase, endMs int64) error {
	// The offset keeps the evaluations within the loaded samples.
	groups := c.groups(time.Since(time.UnixMilli(endMs)) + time.Minute)
	if err := setRules(ctx, servers, c.namespace, groups); err != nil {
		return err
	}
	if err := service.Wait(ctx, 2*ruleInterval); err != nil {
		return err
	}

	var start, end map[string]float64
	used, err := b.profiled(ctx, c.row, servers[0], func() (used cpuTimes, err error) {
		if start, err = countEvaluations(ctx, servers); err != nil {
			return nil, err
		}
		if used, err = cpuDuring(servers, func() error { return service.Wait(ctx, 5*ruleInterval) }); err != nil {
			return nil, err
		}
		end, err = countEvaluations(ctx, servers)
		return used, err
	})
	if err != nil {
		return err
	}

	micros := used.perUnit(1)
	for column := range micros {
		if end[column] <= start[column] {
			return fmt.Errorf("%s evaluated no rules", column)
		}
		micros[column] /= end[column] - start[column]
	}
	b.record(c.row, micros)
	return setRules(ctx, servers, c.namespace, nil)
}

// countEvaluations returns the number of evaluated rules by column, or an error if a rule has failed.
func countEvaluations(ctx context.Context, servers []*server) (map[string]float64, error) {
	counts := map[string]float64{}
	for _, s := range servers {
		// Prometheus counts rules, and Duramen counts groups.
		prefix, rulesPerCount := "prometheus_rule_", 1.0
		if s.isDuramen() {
			prefix, rulesPerCount = "duramen_ruler_", rulesPerGroup
		}
		n, err := s.client.Metric(ctx, prefix+"evaluations_total")
		if err != nil {
			return nil, err
		}
		counts[s.column] = n * rulesPerCount

		// The counter may be absent before the first failure.
		if failed, err := s.client.Metric(ctx, prefix+"evaluation_failures_total"); err == nil && failed > 0 {
			return nil, fmt.Errorf("%.0f rule evaluations failed in %s", failed, s.column)
		}
	}
	return counts, nil
}

// setRules loads groups into the servers. Without groups, it deletes the namespace.
func setRules(ctx context.Context, servers []*server, namespace string, groups []string) error {
	path := "/prometheus/config/v1/rules/" + namespace
	for _, s := range servers {
		var requests []request
		switch {
		case !s.isDuramen():
			file := []byte("groups:\n")
			for _, g := range groups {
				file = fmt.Appendf(file, "- %s\n", strings.ReplaceAll(g, "\n", "\n  "))
			}
			if err := os.WriteFile(filepath.Join(s.dir, "bench.rules"), file, 0o644); err != nil {
				return err
			}
			requests = []request{{method: http.MethodPost, path: "/-/reload"}}
		case len(groups) == 0:
			requests = []request{{method: http.MethodDelete, path: path}}
		default:
			for _, g := range groups {
				requests = append(requests, request{path: path, body: []byte(g), contentType: "application/yaml"})
			}
		}
		if err := s.call(ctx, requests...); err != nil {
			return err
		}
	}
	return nil
}
