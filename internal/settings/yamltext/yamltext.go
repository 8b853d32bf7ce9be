// Package yamltext encodes values as YAML so that every string is decoded unchanged. Marshal
// returns a document, and Node returns a tree for further editing.
//
// The YAML library writes every multi-line string as a block scalar. If the string starts with
// white space or a line break, that block is invalid or decodes to another string. The library's
// Node.Encode parses its own output and has the same fault, so this package builds the nodes
// itself.
package yamltext

import (
	"cmp"
	"encoding"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// reserved matches strings that must be quoted explicitly, such as "yes", "<<" and "1:30". The YAML
// library would leave them unquoted, and a YAML 1.1 decoder would then read them as a boolean, a
// merge key or a base-60 number.
var reserved = regexp.MustCompile(`^((?i)y|n|yes|no|on|off|<<|=|[-+]?[0-9][0-9_]*:[0-9_:.]*)$`)

// Marshal returns v as one YAML document. See Node for the supported types.
func Marshal(v any) ([]byte, error) {
	node, err := Node(v)
	if err != nil {
		return nil, err
	}
	return yaml.Marshal(node)
}

// Node returns the YAML tree of v. It honors yaml.Marshaler, encoding.TextMarshaler and the struct
// tag options "omitempty", "inline" and "-". Map keys must be strings, and are sorted.
func Node(v any) (*yaml.Node, error) {
	value := reflect.ValueOf(v)
	if v == nil || value.Kind() == reflect.Pointer && value.IsNil() {
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null", Value: "null"}, nil
	}
	switch v := v.(type) {
	case yaml.Marshaler:
		replacement, err := v.MarshalYAML()
		if err != nil {
			return nil, err
		}
		return Node(replacement)
	case encoding.TextMarshaler: // Secrets mask themselves through this interface.
		text, err := v.MarshalText()
		return stringNode(string(text)), err
	case time.Duration:
		return stringNode(v.String()), nil
	}

	switch value.Kind() {
	case reflect.String:
		return stringNode(value.String()), nil
	case reflect.Pointer:
		return Node(value.Elem().Interface())
	case reflect.Slice:
		node := &yaml.Node{Kind: yaml.SequenceNode}
		for i := range value.Len() {
			if err := appendNodes(node, value.Index(i).Interface()); err != nil {
				return nil, err
			}
		}
		return node, nil
	case reflect.Map:
		return mapNode(value)
	case reflect.Struct:
		node := &yaml.Node{Kind: yaml.MappingNode}
		return node, appendFields(node, value)
	default:
		node := &yaml.Node{}
		return node, node.Encode(v)
	}
}

// stringNode returns a scalar node for s. It forces double quotes if the more readable plain and
// block styles would not preserve s.
func stringNode(s string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: s}
	unprintable := func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }
	switch {
	case !utf8.ValidString(s):
		node.Tag = "" // The library then writes base64 with the tag !!binary.
	case strings.TrimLeft(s, " \n") != s, strings.ContainsFunc(s, unprintable), reserved.MatchString(s):
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}

func mapNode(m reflect.Value) (*yaml.Node, error) {
	if m.Type().Key().Kind() != reflect.String {
		return nil, fmt.Errorf("encode %s as YAML: keys must be strings", m.Type())
	}
	keys := m.MapKeys()
	slices.SortFunc(keys, func(a, b reflect.Value) int { return strings.Compare(a.String(), b.String()) })

	node := &yaml.Node{Kind: yaml.MappingNode}
	for _, key := range keys {
		if err := appendNodes(node, key.String(), m.MapIndex(key).Interface()); err != nil {
			return nil, err
		}
	}
	return node, nil
}

func appendFields(node *yaml.Node, s reflect.Value) error {
	for field, value := range s.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		var err error
		switch {
		case name == "-", !field.IsExported(), strings.Contains(options, "omitempty") && isEmpty(value):
		case strings.Contains(options, "inline"):
			err = appendFields(node, value)
		default:
			err = appendNodes(node, cmp.Or(name, strings.ToLower(field.Name)), value.Interface())
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func appendNodes(parent *yaml.Node, values ...any) error {
	for _, v := range values {
		node, err := Node(v)
		if err != nil {
			return err
		}
		parent.Content = append(parent.Content, node)
	}
	return nil
}

func isEmpty(v reflect.Value) bool {
	if v.Kind() == reflect.Map || v.Kind() == reflect.Slice {
		return v.Len() == 0
	}
	return v.IsZero()
}
