package dashboard

import (
	"cmp"
	"encoding/json"
)

// The types in this file decode the fields whose JSON type depends on the version of Grafana or on a plugin.

// text is a string. Other values keep their JSON text.
type text string

func (t *text) UnmarshalJSON(data []byte) error {
	if data[0] == '"' || string(data) == "null" {
		return json.Unmarshal(data, (*string)(t))
	}
	*t = text(data)
	return nil
}

// toggle is a boolean that may be quoted or a number.
type toggle bool

func (t *toggle) UnmarshalJSON(data []byte) error {
	*t = string(data) == "true" || string(data) == `"true"` || string(data) == "1"
	return nil
}

// datasource is a reference to a data source, or its name.
type datasource struct{ Type, UID string }

func (d *datasource) UnmarshalJSON(data []byte) error {
	if data[0] != '{' {
		return (*text)(&d.UID).UnmarshalJSON(data)
	}
	type plain datasource
	return json.Unmarshal(data, (*plain)(d))
}

// selection holds the saved values of a variable: an object with a value, a list, or a single value.
type selection []text

func (s *selection) UnmarshalJSON(data []byte) error {
	if data[0] == '{' {
		var current struct{ Value json.RawMessage }
		if err := json.Unmarshal(data, &current); err != nil || current.Value == nil {
			return err
		}
		data = current.Value
	}
	if data[0] == '[' || string(data) == "null" {
		return json.Unmarshal(data, (*[]text)(s))
	}
	*s = make(selection, 1)
	return (*s)[0].UnmarshalJSON(data)
}

// variableQuery is the definition of a variable: a string, an object, or a query of schema v2.
type variableQuery struct{ text, plugin string }

func (q *variableQuery) UnmarshalJSON(data []byte) error {
	if data[0] != '{' {
		return (*text)(&q.text).UnmarshalJSON(data)
	}
	var object struct {
		queryV2

		Query text
	}
	err := json.Unmarshal(data, &object)
	q.text = string(cmp.Or(object.Query, object.Spec.Query, object.Spec.Legacy, object.Spec.Expr))
	q.plugin = object.target().Datasource.Type
	return err
}

// library holds the exported library panels by UID. Grafana 8 exports a list.
type library map[string]libraryPanel

type libraryPanel struct {
	UID   string
	Model panel
}

func (l *library) UnmarshalJSON(data []byte) error {
	if data[0] != '[' {
		return json.Unmarshal(data, (*map[string]libraryPanel)(l))
	}
	var list []libraryPanel
	err := json.Unmarshal(data, &list)
	*l = library{}
	for _, p := range list {
		(*l)[p.UID] = p
	}
	return err
}
