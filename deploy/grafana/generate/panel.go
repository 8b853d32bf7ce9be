package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"
)

// selectorPattern matches a metric name in a query. Its second group holds the matchers, if any.
var selectorPattern = regexp.MustCompile(`\b((?:duramen|go|process)_\w+|up|ALERTS)\b(?:\{([^}]*)\})?`)

// panel is a panel in a source file. The README in deploy/grafana describes the fields.
type panel struct {
	Title, Description, Unit string
	Queries                  []query
	Latency                  *latency
	Empty                    string
	None                     *none
	Red                      *float64
}

type query struct{ Legend, Expr string }

// none is a line at 0 that states the absence of problems. It requires a series of the metric If, because
// an empty result alone can also mean that the data source lacks Duramen's metrics.
type none struct{ Legend, If string }

// query returns a query that has a result only while the other queries have none.
func (n none) query(others []query) query {
	parts := []string{"0 * count(" + n.If + ")"}
	for _, q := range others {
		parts = append(parts, "("+q.Expr+")")
	}
	return query{n.Legend, strings.Join(parts, " unless on () ")}
}

// latency is the shorthand for the quantiles of a classic histogram.
type latency struct{ Of, By string }

// queries returns the p99 of each group. Without groups, it returns the p99 and the median.
func (l latency) queries() []query {
	const format = "histogram_quantile(%g, sum by (%s) (rate(%s_bucket[])))"
	if l.By != "" {
		return []query{{"{{" + l.By + "}} p99", fmt.Sprintf(format, 0.99, l.By+", le", l.Of)}}
	}
	return []query{{"p99", fmt.Sprintf(format, 0.99, "le", l.Of)}, {"p50", fmt.Sprintf(format, 0.5, "le", l.Of)}}
}

// model returns the panel in Grafana's JSON model, without its ID and position. It adds the matchers
// to every selector.
func (p panel) model(stat bool, source object, matchers string) object {
	if p.Latency != nil {
		p.Queries = append(p.Latency.queries(), p.Queries...)
		p.Unit = "s"
	}
	var targets []object
	add := func(id string, q query) {
		targets = append(targets, object{
			"refId": id, "expr": expand(q.Expr, matchers), "legendFormat": cmp.Or(q.Legend, p.Title),
			"instant": stat, "range": !stat,
		})
	}
	for i, q := range p.Queries {
		add(string(rune('A'+i)), q)
	}
	if p.None != nil {
		add("none", p.None.query(p.Queries))
	}

	defaults := object{"unit": p.Unit}
	if p.Empty != "" {
		defaults["noValue"] = "No data. " + p.Empty
	}
	model := object{
		"title": p.Title, "description": p.Description, "datasource": source, "targets": targets,
		"fieldConfig": object{"defaults": defaults, "overrides": []object{}},
	}

	if stat {
		// Grafana shows an empty result in the base color, which therefore must not be green.
		steps := []object{{"color": "text", "value": nil}}
		if p.Red != nil {
			steps = append(steps, object{"color": "green", "value": 0}, object{"color": "red", "value": *p.Red})
		}
		defaults["thresholds"] = object{"mode": "absolute", "steps": steps}
		defaults["color"] = object{"mode": "thresholds"}
		model["type"] = "stat"
		model["options"] = object{
			"colorMode": "value", "graphMode": "none", "reduceOptions": object{"calcs": []string{"lastNotNull"}},
		}
		return model
	}

	defaults["min"] = 0
	defaults["color"] = object{"mode": "palette-classic"}
	defaults["custom"] = object{"fillOpacity": 10}
	model["type"] = "timeseries"
	model["options"] = object{
		"legend":  object{"showLegend": true, "displayMode": "list", "placement": "bottom"},
		"tooltip": object{"mode": "multi", "sort": "desc"},
	}
	return model
}

// expand converts a query of a source file to PromQL with Grafana variables.
func expand(expr, matchers string) string {
	expr = strings.ReplaceAll(expr, "[]", "[$__rate_interval]")
	return selectorPattern.ReplaceAllStringFunc(expr, func(selector string) string {
		found := selectorPattern.FindStringSubmatch(selector)
		if found[2] == "" {
			return found[1] + "{" + matchers + "}"
		}
		return found[1] + "{" + matchers + ", " + found[2] + "}"
	})
}
