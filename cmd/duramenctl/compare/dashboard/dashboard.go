// Package dashboard derives the PromQL queries that Grafana sends for a dashboard.
//
// Parse reads the classic JSON model or schema v2, without I/O. Dashboard.Queries resolves the variables.
package dashboard

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Dashboard holds the parts of a dashboard that determine its queries.
type Dashboard struct {
	title, uid string
	targets    []placedTarget
	variables  []variable
	// sections are the rows and tabs that define variables. Each lists its own variables before the inherited ones.
	sections []*Dashboard
}

// placedTarget is a target with the settings that it inherits from its panel and row.
type placedTarget struct {
	target

	name    string
	repeats []string // variables that repeat the panel
	skip    string   // reason why Grafana does not send the target
	missing bool     // true for a library panel whose queries are not in the file
}

type target struct {
	Expr, RefID, Interval text
	Datasource            datasource
	Instant, Range, Hide  toggle
}

type panel struct {
	ID, Title, Type, Interval, Repeat text
	Datasource                        datasource
	Targets                           []target
	Panels                            []panel
	LibraryPanel                      *struct{ UID, Name string }
}

type annotation struct {
	Name, Expr text
	Datasource datasource
	Target     target
}

// document has the top-level fields of all schemas and wrappers.
type document struct {
	Dashboard, Spec *document // wrappers of the HTTP API and of Kubernetes-style resources

	Title, UID   text
	Panels, Rows []panel
	Templating   struct{ List []variable }
	Annotations  json.RawMessage
	Inputs       []struct{ Name, Type, PluginID, Value text } `json:"__inputs"`
	Library      library                                      `json:"__elements"`

	Elements  map[string]kind[panelV2]
	Variables []kind[variable]
	Layout    layout
}

// Parse parses the JSON of a dashboard.
func Parse(data []byte) (*Dashboard, error) {
	if bytes.Count(data, []byte(",")) > maxJSONValues {
		return nil, fmt.Errorf("the file has more than %d JSON values", maxJSONValues)
	}
	doc := &document{}
	if err := json.Unmarshal(data, doc); err != nil {
		return nil, describeJSONError(data, err)
	}
	for doc.Dashboard != nil || doc.Spec != nil {
		doc = cmp.Or(doc.Dashboard, doc.Spec)
	}

	d := &Dashboard{title: string(doc.Title), uid: string(doc.UID)}
	var err error
	switch {
	case doc.Elements != nil:
		err = d.addV2(doc)
	case doc.Panels != nil || doc.Rows != nil:
		err = d.addClassic(doc)
	default:
		err = errors.New(`the file has no "panels", "rows" or "elements"`)
	}
	return d, err
}

// HasVariable reports whether the dashboard defines or uses a variable.
func (d *Dashboard) HasVariable(name string) bool {
	if slices.ContainsFunc(d.sections, func(s *Dashboard) bool { return s.HasVariable(name) }) {
		return true
	}
	return d.variable(name) != nil || slices.ContainsFunc(d.expressions(), func(expr string) bool {
		return slices.ContainsFunc(findReferences(expr), func(r reference) bool { return r.name == name })
	})
}

func (d *Dashboard) addClassic(doc *document) error {
	d.variables = doc.Templating.List
	for _, input := range doc.Inputs { // An export for sharing turns data sources and constants into inputs.
		d.variables = append(d.variables, variable{
			Name: string(input.Name), Type: string(input.Type), PluginID: input.PluginID,
			Query: variableQuery{text: string(input.Value)},
		})
	}
	d.addPanels(slices.Concat(doc.Panels, doc.Rows), nil, doc.Library)

	var annotations struct{ List []annotation }
	if doc.Annotations != nil {
		if err := json.Unmarshal(doc.Annotations, &annotations); err != nil {
			return fmt.Errorf("annotations: %w", err)
		}
	}
	for _, a := range annotations.List {
		d.addAnnotation(a.Name, target{Expr: cmp.Or(a.Target.Expr, a.Expr), Datasource: a.Datasource})
	}
	return nil
}

func (d *Dashboard) addAnnotation(name text, t target) {
	if t.Expr != "" {
		d.targets = append(d.targets, placedTarget{target: t, name: "annotation " + string(name)})
	}
}

func (d *Dashboard) addPanels(panels []panel, outer []string, models library) {
	row := outer // The panels of an expanded row follow the row in the same list.
	for _, p := range panels {
		if p.Type == "row" {
			row = withRepeat(outer, p.Repeat)
			d.addPanels(p.Panels, row, models)
			continue
		}
		if ref := p.LibraryPanel; ref != nil && len(p.Targets) == 0 {
			model, ok := models[ref.UID]
			if !ok {
				d.targets = append(d.targets, placedTarget{name: cmp.Or(string(p.Title), ref.Name), missing: true})
				continue
			}
			p = model.Model
			p.Panels = nil // A model could contain itself.
		}
		repeats := withRepeat(row, p.Repeat)
		d.addTargets(p, repeats)
		d.addPanels(p.Panels, repeats, models)
	}
}

func (d *Dashboard) addTargets(p panel, repeats []string) {
	// A server-side expression can read hidden targets.
	hasExpression := slices.ContainsFunc(p.Targets, func(t target) bool { return t.Datasource.Type == "__expr__" })
	for _, t := range p.Targets {
		if len(d.targets) > maxQueries { // Queries reports the error.
			return
		}
		t.Interval = cmp.Or(t.Interval, p.Interval)
		t.Datasource = cmp.Or(t.Datasource, p.Datasource)
		placed := placedTarget{target: t, name: fmt.Sprintf("%.200s", p.Title), repeats: repeats}
		if placed.name == "" {
			placed.name = strings.TrimSpace(fmt.Sprintf("untitled panel %.20s", p.ID))
		}
		if len(p.Targets) > 1 && t.RefID != "" {
			placed.name += fmt.Sprintf(" (%.50s)", t.RefID)
		}
		if bool(t.Hide) && !hasExpression {
			placed.skip = "the query is hidden in the panel"
		}
		d.targets = append(d.targets, placed)
	}
}

func (d *Dashboard) variable(name string) *variable {
	for i := range d.variables {
		if d.variables[i].Name == name {
			return &d.variables[i]
		}
	}
	return nil
}

// expressions returns all texts that can refer to variables.
func (d *Dashboard) expressions() (all []string) {
	for _, t := range d.targets {
		all = append(all, string(t.Expr), string(t.Interval))
	}
	for _, v := range d.variables {
		all = append(all, v.Query.text)
	}
	return all
}

// foreignType returns the type of a data source that is known not to use PromQL, and otherwise "".
func (d *Dashboard) foreignType(source datasource) string {
	plugin := source.Type
	for _, r := range findReferences(source.UID) {
		if v := d.variable(r.name); v != nil && v.Type == "datasource" {
			plugin = cmp.Or(string(v.PluginID), v.Query.text)
		}
	}
	isVictoriaMetrics := strings.HasPrefix(plugin, "victoriametrics") && !strings.Contains(plugin, "logs")
	isUnknown := source.UID == "-- Mixed --" || strings.HasPrefix(plugin, "$")
	if strings.Contains(plugin, "prometheus") || isVictoriaMetrics || isUnknown {
		return ""
	}
	return plugin
}

func withRepeat(outer []string, name text) []string {
	if name == "" || slices.Contains(outer, string(name)) {
		return outer
	}
	return append(slices.Clone(outer), string(name))
}

func describeJSONError(data []byte, err error) error {
	var syntax *json.SyntaxError
	var mismatch *json.UnmarshalTypeError
	switch {
	case errors.As(err, &syntax):
		return fmt.Errorf("line %d: %w", 1+bytes.Count(data[:min(int(syntax.Offset), len(data))], []byte("\n")), err)
	case errors.As(err, &mismatch):
		return fmt.Errorf("unexpected %s in %s", mismatch.Value, cmp.Or(strings.ToLower(mismatch.Field), "the file"))
	}
	return err
}
