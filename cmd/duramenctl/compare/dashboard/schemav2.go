package dashboard

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// kind is the envelope of each object in schema v2.
type kind[T any] struct {
	Kind string
	Spec T
}

type panelV2 struct {
	panel

	Data kind[struct {
		QueryOptions struct{ Interval text }
		Queries      []kind[struct {
			RefID  text
			Hidden toggle
			Query  queryV2
		}]
	}]
}

// queryV2 has the type of its data source in Kind (v2alpha1) or in Group (later versions).
type queryV2 struct {
	Kind, Group text
	Spec        struct {
		target

		Query  text
		Legacy text `json:"__legacyStringValue"`
	}
}

func (q queryV2) target() target {
	t := q.Spec.target
	if plugin := cmp.Or(q.Group, q.Kind); plugin != "DataQuery" {
		t.Datasource = datasource{Type: string(plugin)}
	}
	return t
}

// layout is any node in the tree of grids, rows and tabs.
type layout struct {
	Spec struct {
		Repeat                      struct{ Value text }
		Element                     struct{ Name string }
		Layout                      *layout
		Items, Rows, Tabs, Elements []layout
	}
}

// collectRepeats records the variables that repeat each element.
func (l *layout) collectRepeats(outer []string, byElement map[string][]string) {
	repeats := withRepeat(outer, l.Spec.Repeat.Value)
	byElement[l.Spec.Element.Name] = repeats
	if l.Spec.Layout != nil {
		l.Spec.Layout.collectRepeats(repeats, byElement)
	}
	for _, child := range slices.Concat(l.Spec.Items, l.Spec.Rows, l.Spec.Tabs, l.Spec.Elements) {
		child.collectRepeats(repeats, byElement)
	}
}

func (d *Dashboard) addV2(doc *document) error {
	for _, v := range doc.Variables {
		v.Spec.Type = strings.ToLower(strings.TrimSuffix(v.Kind, "Variable"))
		v.Spec.Datasource.Type = cmp.Or(v.Spec.Query.plugin, v.Spec.Datasource.Type)
		d.variables = append(d.variables, v.Spec)
	}

	repeats := map[string][]string{}
	doc.Layout.collectRepeats(nil, repeats)
	for _, name := range slices.Sorted(maps.Keys(doc.Elements)) {
		p := doc.Elements[name].Spec
		p.Interval = p.Data.Spec.QueryOptions.Interval
		for _, q := range p.Data.Spec.Queries {
			t := q.Spec.Query.target()
			t.RefID, t.Hide = q.Spec.RefID, q.Spec.Hidden
			p.Targets = append(p.Targets, t)
		}
		d.addPanels([]panel{p.panel}, repeats[name], nil)
	}

	var annotations []kind[struct {
		Name          text
		Query         queryV2
		LegacyOptions struct{ Expr text }
	}]
	if doc.Annotations != nil {
		if err := json.Unmarshal(doc.Annotations, &annotations); err != nil {
			return fmt.Errorf("annotations: %w", err)
		}
	}
	for _, a := range annotations {
		t := a.Spec.Query.target()
		t.Expr = cmp.Or(t.Expr, a.Spec.LegacyOptions.Expr)
		d.addAnnotation(a.Spec.Name, t)
	}
	return nil
}
