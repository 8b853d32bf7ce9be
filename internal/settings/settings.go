// Package settings owns how a setting gets its value. Each setting is a flag, and whatever names it sets that flag: a command
// line, the environment, a file in YAML or a URL. So each way takes the same values and answers a wrong one in the same words.
// Ranges are checked by the owner of the setting. Read cmd/duramen/app, parse.go, next for the order of the ways.
package settings

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/util/strutil"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/duration"
)

// Set gives a flag its value. source is how whoever wrote the value knows the flag.
func Set(f *flag.FlagSet, name, value, source string) error {
	known := f.Lookup(name)
	if known == nil {
		section := name[:max(0, strings.LastIndexByte(name, '.'))]
		return fmt.Errorf("%s: unknown setting%s", source, DidYouMean(source, keysOf(f, section)))
	}
	if err := known.Value.Set(value); err != nil {
		return fmt.Errorf("%s is %q; use %s", source, value, Expected(known))
	}
	return nil
}

// Expected says in words what a flag takes.
func Expected(f *flag.Flag) string {
	if getter, ok := f.Value.(flag.Getter); ok {
		switch getter.Get().(type) {
		case bool:
			return "true or false"
		case time.Duration:
			return duration.Expected
		case int, int64:
			return "a whole number"
		case uint, uint64:
			return "a whole number that is not negative"
		case float64:
			return "a number"
		case []string:
			return "a list"
		}
	}
	if e, ok := f.Value.(interface{ Expected() string }); ok {
		return e.Expected()
	}
	return "a text"
}

// Decode reads one YAML document into a struct or a yaml.Node. A key that the struct does not have is an error.
func Decode(data []byte, into any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("parse YAML: %w", err)
	}
	var second yaml.Node
	switch err := decoder.Decode(&second); {
	case err == nil:
		return fmt.Errorf("line %d: a second document begins, which would be ignored; keep one", second.Line)
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("parse YAML: %w", err)
	}
	return nil
}

// Apply sets the flags that a part of a YAML document names: below the section "server" the key http_listen_address sets
// -server.http-listen-address. The empty section is that of all flags. path is where the part stands in the document. All
// faults are returned, joined, each with its line.
func Apply(f *flag.FlagSet, section string, node *yaml.Node, path string) error {
	switch {
	case node.Kind == yaml.DocumentNode:
		return Apply(f, section, node.Content[0], path)
	case node.Kind == yaml.AliasNode:
		return Apply(f, section, node.Alias, path)
	case node.IsZero() || node.Tag == "!!null": // "server:" with nothing below it: the defaults stand
		return nil
	case node.Kind != yaml.MappingNode:
		return fmt.Errorf("line %d: %s is no section; write its settings below it, as \"key: value\"", node.Line, path)
	}
	keys := keysOf(f, section)
	seen := map[string]bool{}
	var errs []error
	for i := 0; i+1 < len(node.Content); i += 2 {
		key, value := node.Content[i], node.Content[i+1]
		at := strings.TrimPrefix(path+"."+key.Value, ".")
		name := strings.TrimPrefix(section+"."+flagName(key.Value), ".")
		var err error
		switch {
		case seen[key.Value]:
			err = fmt.Errorf("line %d: %s is given twice; keep one", key.Line, at)
		case !slices.Contains(keys, key.Value):
			err = fmt.Errorf("line %d: %s: unknown setting%s", key.Line, at,
				cmp.Or(DidYouMean(key.Value, keys), "; known here: "+strings.Join(keys, ", ")))
		case f.Lookup(name) == nil:
			err = Apply(f, name, value, at)
		default:
			err = setNode(f.Lookup(name), value, at)
		}
		seen[key.Value] = true
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func flagName(path string) string { return strings.ReplaceAll(path, "_", "-") }

// keysOf lists what may stand in a section: settings and sections below it.
func keysOf(f *flag.FlagSet, section string) (keys []string) {
	f.VisitAll(func(f *flag.Flag) {
		rest := f.Name
		if section != "" {
			var below bool
			if rest, below = strings.CutPrefix(f.Name, section+"."); !below {
				return
			}
		}
		key, _, _ := strings.Cut(rest, ".")
		keys = append(keys, strings.ReplaceAll(key, "-", "_"))
	})
	return slices.Compact(keys) // flags are visited in order
}

func setNode(f *flag.Flag, node *yaml.Node, path string) error {
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	_, isList := f.Value.(*List)
	_, isStructured := f.Value.(Structured)
	value := node.Value
	switch {
	case node.Tag == "!!null":
		return nil
	case node.Kind != yaml.ScalarNode && isStructured:
		var err error
		if value, err = flowText(node); err != nil {
			return fmt.Errorf("line %d: %s: %w", node.Line, path, err)
		}
	case node.Kind == yaml.SequenceNode && isList:
		parts := make([]string, len(node.Content))
		for i, part := range node.Content {
			if part.Kind == yaml.AliasNode {
				part = part.Alias
			}
			if part.Kind != yaml.ScalarNode || part.Tag == "!!null" || strings.TrimSpace(part.Value) == "" {
				return fmt.Errorf("line %d: %s has an element that is empty, a list or a section; use %s", node.Content[i].Line, path, Expected(f))
			}
			parts[i] = part.Value
		}
		value = strings.Join(parts, ",")
	case node.Kind != yaml.ScalarNode:
		return fmt.Errorf("line %d: %s is a list or a section; use %s", node.Line, path, Expected(f))
	}
	if err := f.Value.Set(value); err != nil {
		return fmt.Errorf("line %d: %s is %q; use %s", node.Line, path, value, Expected(f))
	}
	return nil
}

// Structured is a flag.Value that also accepts a mapping or a list in a YAML file. Set receives it as
// YAML in flow style, which is how a command line would spell it.
type Structured interface {
	flag.Value
	AcceptsYAML()
}

// flowText returns a node as a YAML document in flow style, or "" for an empty mapping or list.
func flowText(node *yaml.Node) (string, error) {
	if len(node.Content) == 0 {
		return "", nil
	}
	// Decoding first rejects cyclic and excessive aliases.
	if err := node.Decode(new(any)); err != nil {
		return "", err
	}
	var resolve func(n *yaml.Node) *yaml.Node
	resolve = func(n *yaml.Node) *yaml.Node {
		if n.Kind == yaml.AliasNode {
			return resolve(n.Alias)
		}
		plain := &yaml.Node{Kind: n.Kind, Tag: n.Tag, Value: n.Value, Style: yaml.FlowStyle}
		if n.Tag == "!!str" {
			plain.Style = yaml.DoubleQuotedStyle
		}
		for _, child := range n.Content {
			plain.Content = append(plain.Content, resolve(child))
		}
		return plain
	}
	text, err := yaml.Marshal(resolve(node))
	return strings.TrimSpace(string(text)), err
}

// minLikeness is how near a name has to be, by Jaro and Winkler, for the writer to have meant it.
const minLikeness = .84

// DidYouMean returns "; did you mean x?" with the name that the writer of wrong most likely meant, or "" when none is near. "-" and
// "_" and case count as equal, and words that both begin with do not count: else all names of a section were alike.
func DidYouMean(wrong string, names []string) string {
	fold := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "_")) }
	best, likeness := "", minLikeness
	for _, name := range names {
		a, b, from := fold(wrong), fold(name), 0
		for i := 0; i < min(len(a), len(b)) && a[i] == b[i]; i++ {
			if a[i] == '.' || a[i] == '_' {
				from = i + 1
			}
		}
		if l := strutil.NewJaroWinklerMatcher(a[from:]).Score(b[from:]); l > likeness {
			best, likeness = name, l
		}
	}
	if best == "" {
		return ""
	}
	return "; did you mean " + best + "?"
}

// List is a flag.Value over a list: commas separate, and the occurrences on one command line add up.
type List struct {
	list *[]string
	// adding is set while the occurrences of one layer of settings add up; see NextLayer.
	adding bool
}

// NewList returns the flag of a list, which it sets to an empty one that is not nil.
func NewList(list *[]string) *List {
	*list = []string{}
	return &List{list: list}
}

// String implements flag.Value.
func (v *List) String() string {
	if v.list == nil {
		return ""
	}
	return strings.Join(*v.list, ",")
}

// Get implements flag.Getter.
func (v *List) Get() any { return *v.list }

// Set implements flag.Value.
func (v *List) Set(s string) error {
	if !v.adding {
		*v.list = []string{}
	}
	v.adding = true
	for part := range strings.SplitSeq(s, ",") {
		if part = strings.TrimSpace(part); part != "" {
			*v.list = append(*v.list, part)
		}
	}
	return nil
}

// NextLayer makes the next Set replace the list: what the environment says goes before what the file says.
func (v *List) NextLayer() { v.adding = false }
