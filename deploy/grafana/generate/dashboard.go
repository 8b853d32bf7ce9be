package main

import "fmt"

const (
	// tag marks the dashboards that link to each other.
	tag         = "duramen"
	runbooksURL = "https://github.com/duramendb/duramen/blob/main/docs/operations/runbooks.md"

	// clusterMatchers select the targets of one Duramen cluster. If the targets lack a label, its
	// variable is empty, and the matcher still selects them.
	clusterMatchers  = `job="$job", cluster="$cluster", namespace="$namespace"`
	instanceMatchers = clusterMatchers + `, instance=~"$instance"`
	tenantMatcher    = `tenant="$tenant"`

	// Sizes in the units of Grafana's grid.
	gridWidth   = 24
	statHeight  = 4
	graphHeight = 8
)

// object is a JSON object of Grafana's dashboard model.
type object = map[string]any

// dashboard is the content of a source file.
type dashboard struct {
	Title, Description string
	// Tenant replaces the instance variable with a tenant variable.
	Tenant bool
	Rows   []row
}

// row is one line of panels, which share its width equally.
type row struct {
	// Title starts a new section if it is not empty.
	Title string
	// Stats shows the panels as single numbers instead of graphs.
	Stats bool
	// Usage makes the panels query the usage series in the tenant "duramen".
	Usage  bool
	Panels []panel
}

// model returns the dashboard in Grafana's JSON model.
func (d dashboard) model(uid string) object {
	return object{
		"uid": uid, "title": "Duramen / " + d.Title, "description": d.Description, "tags": []string{tag},
		"schemaVersion": 39, "graphTooltip": 1, "refresh": "1m", "time": object{"from": "now-6h", "to": "now"},
		"links": []object{
			{"type": "dashboards", "title": "Duramen", "tags": []string{tag}, "includeVars": true, "keepTime": true},
			{"type": "link", "title": "Runbooks", "url": runbooksURL, "icon": "doc", "targetBlank": true},
		},
		"annotations": object{"list": []object{d.restarts()}},
		"templating":  object{"list": d.variables()},
		"panels":      d.panels(),
	}
}

// restarts returns the annotation that marks the start of each process.
func (d dashboard) restarts() object {
	matchers := instanceMatchers
	if d.Tenant {
		matchers = clusterMatchers
	}
	return object{
		"name": "Restarts", "datasource": dataSource("datasource"), "enable": true, "iconColor": "orange",
		"expr": expand("1000 * process_start_time_seconds", matchers), "useValueForTime": true,
		"titleFormat": "Process started", "textFormat": "{{instance}}",
	}
}

// panels returns the section headers and the panels of all rows, with their IDs and positions.
func (d dashboard) panels() (panels []object) {
	y := 0
	add := func(p object, x, width, height int) {
		p["id"] = len(panels) + 1
		p["gridPos"] = object{"x": x, "y": y, "w": width, "h": height}
		panels = append(panels, p)
	}

	for _, r := range d.Rows {
		if r.Title != "" {
			add(object{"type": "row", "title": r.Title, "collapsed": false, "panels": []object{}}, 0, gridWidth, 1)
			y++
		}

		source, matchers := dataSource("datasource"), instanceMatchers
		switch {
		case r.Usage:
			source, matchers = dataSource("usage"), tenantMatcher
		case d.Tenant:
			matchers = clusterMatchers + ", " + tenantMatcher
		}
		height := graphHeight
		if r.Stats {
			height = statHeight
		}
		for i, p := range r.Panels {
			left, right := i*gridWidth/len(r.Panels), (i+1)*gridWidth/len(r.Panels)
			add(p.model(r.Stats, source, matchers), left, right-left, height)
		}
		y += height
	}
	return panels
}

// variables returns the dashboard's variables. Each variable depends only on earlier ones. The job,
// cluster and namespace have a single value, so that no panel adds up different clusters.
func (d dashboard) variables() []object {
	variables := []object{
		{
			"type": "datasource", "name": "datasource", "label": "Data source", "query": "prometheus",
			"current": object{"text": "Duramen self-monitoring", "value": "duramen-self"},
		},
		labelVariable("job", "Job", "duramen_build_info"),
		labelVariable("cluster", "Cluster", `duramen_build_info{job="$job"}`),
		labelVariable("namespace", "Namespace", `duramen_build_info{job="$job", cluster="$cluster"}`),
	}
	if d.Tenant {
		return append(variables,
			labelVariable("tenant", "Tenant", "duramen_distributor_received_samples_total{"+clusterMatchers+"}"),
			object{
				"type": "datasource", "name": "usage", "label": "Usage data source", "query": "prometheus",
				"description": `A data source for the tenant "duramen" of this cluster.`,
				"current":     object{"text": "Duramen usage", "value": "duramen-usage"},
			})
	}

	instance := labelVariable("instance", "Instance", "duramen_build_info{"+clusterMatchers+"}")
	instance["multi"] = true
	instance["includeAll"] = true
	instance["allValue"] = ".*" // Includes the instances that are down.
	instance["current"] = object{"text": "All", "value": "$__all"}
	return append(variables, instance)
}

// labelVariable returns a variable with the values that a label has in the selected series.
func labelVariable(name, title, selector string) object {
	const onTimeRangeChange, alphabetical = 2, 1
	return object{
		"type": "query", "name": name, "label": title, "datasource": dataSource("datasource"),
		"query":   fmt.Sprintf("label_values(%s, %s)", selector, name),
		"refresh": onTimeRangeChange, "sort": alphabetical,
	}
}

// dataSource returns a reference to the data source that a variable selects.
func dataSource(variable string) object {
	return object{"type": "prometheus", "uid": "${" + variable + "}"}
}
