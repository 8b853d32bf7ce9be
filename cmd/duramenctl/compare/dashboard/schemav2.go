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
	Kind, Group string
	Spec        T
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
		Variables                   []kind[variable]
		Items, Rows, Tabs, Elements []layout
	}
}

// placement is the context of an element in the layout.
type placement struct {
	section *Dashboard
	repeats []string
}

// place records the placement of each element below l, and creates the sections.
func (d *Dashboard) place(l *layout, at placement, byElement map[string]placement) error {
	at.repeats = withRepeat(at.repeats, l.Spec.Repeat.Value)
	if len(l.Spec.Variables) > 0 {
		variables := append(variablesV2(l.Spec.Variables), at.section.variables...)
		if max(len(variables), len(d.sections)) > maxVariables {
			return errTooManyVariables
		}
		at.section = &Dashboard{title: d.title, uid: d.uid, variables: variables}
		d.sections = append(d.sections, at.section)
	}
	byElement[l.Spec.Element.Name] = at
	children := slices.Concat(l.Spec.Items, l.Spec.Rows, l.Spec.Tabs, l.Spec.Elements)
	if l.Spec.Layout != nil {
		children = append(children, *l.Spec.Layout)
	}
	for i := range children {
		if err := d.place(&children[i], at, byElement); err != nil {
			return err
		}
	}
	return nil
}

func variablesV2(list []kind[variable]) (all []variable) {
	for _, v := range list {
		v.Spec.Type = strings.ToLower(strings.TrimSuffix(v.Kind, "Variable"))
		v.Spec.Datasource.Type = cmp.Or(v.Spec.Query.plugin, v.Group, v.Spec.Datasource.Type)
		all = append(all, v.Spec)
	}
	return all
}

func (d *Dashboard) addV2(doc *document) error {
	d.variables = variablesV2(doc.Variables)
	placements := map[string]placement{}
	if err := d.place(&doc.Layout, placement{section: d}, placements); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(doc.Elements)) {
		p := doc.Elements[name].Spec
		p.Interval = p.Data.Spec.QueryOptions.Interval
		for _, q := range p.Data.Spec.Queries {
			t := q.Spec.Query.target()
			t.RefID, t.Hide = q.Spec.RefID, q.Spec.Hidden
			p.Targets = append(p.Targets, t)
		}
		at := placements[name]
		cmp.Or(at.section, d).addPanels([]panel{p.panel}, at.repeats, nil)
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
