// Package settings applies configuration from command lines, environment variables, YAML files and
// URLs. Each setting is a flag, and every source sets that flag. All sources therefore accept the
// same values and report invalid values with the same message.
//
// The package checks only the syntax of a value. The component that owns a setting validates its
// range.
package settings

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/duration"
)

// Set sets the flag with the given name. The source argument is used in error messages to show
// where the value came from, for example the name of an environment variable.
func Set(f *flag.FlagSet, name, value, source string) error {
	known := f.Lookup(name)
	if known == nil {
		section := name[:max(0, strings.LastIndexByte(name, '.'))]
		return fmt.Errorf("%s: unknown setting%s", source, DidYouMean(source, keysOf(f, section)))
	}
	if err := f.Set(name, value); err != nil {
		return fmt.Errorf("%s is %q; must be %s", source, value, Expected(known))
	}
	return nil
}

// Expected describes the values that a flag accepts, for error messages and the configuration
// reference.
func Expected(f *flag.Flag) string {
	if e, ok := f.Value.(interface{ Expected() string }); ok {
		return e.Expected()
	}
	if getter, ok := f.Value.(flag.Getter); ok {
		switch getter.Get().(type) {
		case bool:
			return "true or false"
		case time.Duration:
			return duration.Expected
		case int, int64:
			return "an integer"
		case uint, uint64:
			return "a non-negative integer"
		case float64:
			return "a number"
		case []string:
			return "a list"
		}
	}
	return "a string"
}

// Decode decodes a single YAML document into a struct or a yaml.Node. It returns an error for an
// unknown key or a second document.
func Decode(data []byte, into any) error {
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	decoder.KnownFields(true)
	if err := decoder.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("parse YAML: %w", suggestFields(hideAnchor(err, data), into))
	}
	var second yaml.Node
	switch err := decoder.Decode(&second); {
	case err == nil:
		return fmt.Errorf("line %d: unexpected second YAML document; the file must contain only one", second.Line)
	case !errors.Is(err, io.EOF):
		return fmt.Errorf("parse YAML: %w", hideAnchor(err, data))
	}
	return nil
}

// hideAnchor replaces the name of an unknown anchor in err by its line. The name may be the rest of an unquoted
// secret that starts with an asterisk.
func hideAnchor(err error, data []byte) error {
	rest, ok := strings.CutPrefix(err.Error(), "yaml: unknown anchor '")
	if !ok {
		return err
	}
	name, _, _ := strings.Cut(rest, "'")
	const advice = `unknown anchor; define it earlier, or quote the value that starts with "*"`
	for _, at := range regexp.MustCompile(`\*[\w-]+`).FindAllIndex(data, -1) {
		if string(data[at[0]+1:at[1]]) == name {
			return fmt.Errorf("line %d: %s", 1+bytes.Count(data[:at[0]], []byte("\n")), advice)
		}
	}
	return errors.New(advice)
}

// Apply sets flags from a YAML mapping. For example, the key http_listen_address in the section
// "server" sets -server.http-listen-address. Pass "" as the section for top-level keys.
//
// Apply returns all errors joined, each with its line number. The path argument names the position
// of node in the document, for error messages. The node must come from Parse, and may be nil.
func Apply(f *flag.FlagSet, section string, node *yaml.Node, path string) error {
	if err := CheckMapping(node, cmp.Or(path, "the file")); err != nil {
		return err
	}

	keys := keysOf(f, section)
	seen := map[string]bool{}
	var errs []error
	for key, value := range Pairs(node) {
		at := strings.TrimPrefix(path+"."+key.Value, ".")
		name := strings.TrimPrefix(section+"."+flagName(key.Value), ".")
		var err error
		switch {
		case section == "" && IsExtension(key.Value):
		case strings.ContainsAny(key.Value, ":="): // The rest of the key is a value, which may be a secret.
			err = fmt.Errorf(`line %d: %s must have the form "key: value"`, key.Line, at[:strings.IndexAny(at, ":=")])
		case seen[key.Value]:
			err = fmt.Errorf("line %d: %s is set more than once", key.Line, at)
		case !slices.Contains(keys, key.Value):
			err = fmt.Errorf("line %d: %s: unknown setting%s", key.Line, at, suggestKey(f, section, key.Value, keys))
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

// keysOf returns the YAML keys that are valid directly under the given section of the configuration
// file. The keys are derived from the flag names in f.
func keysOf(f *flag.FlagSet, section string) (keys []string) {
	f.VisitAll(func(f *flag.Flag) {
		rest := f.Name
		if section != "" {
			var inSection bool
			if rest, inSection = strings.CutPrefix(f.Name, section+"."); !inSection {
				return
			}
		}
		key, _, _ := strings.Cut(rest, ".")
		keys = append(keys, strings.ReplaceAll(key, "-", "_"))
	})

	return slices.Compact(keys) // flags are visited in order
}

func setNode(f *flag.Flag, node *yaml.Node, path string) error {
	_, isList := f.Value.(*List)
	_, isStructured := f.Value.(Structured)
	_, isIrreversible := f.Value.(Irreversible)
	value := node.Value
	switch {
	case node.Tag == "!!null" && isIrreversible:
		return fmt.Errorf("line %d: %s has no value; set it, or remove the key to use the default", node.Line, path)
	case node.Tag == "!!null":
		return nil
	case node.Kind != yaml.ScalarNode && isStructured:
		var err error
		if value, err = flowText(node); err != nil {
			return fmt.Errorf("line %d: invalid value for %s: %w", node.Line, path, err)
		}
	case node.Kind == yaml.SequenceNode && isList:
		parts := make([]string, len(node.Content))
		for i, part := range node.Content {
			if part.Kind != yaml.ScalarNode || part.Tag == "!!null" || strings.TrimSpace(part.Value) == "" {
				return fmt.Errorf("line %d: %s has an element that is empty, a list or a mapping; must be %s",
					node.Content[i].Line, path, Expected(f))
			}
			parts[i] = part.Value
		}
		value = strings.Join(parts, ",")
	case node.Kind != yaml.ScalarNode:
		return fmt.Errorf("line %d: %s is a list or a mapping; must be %s", node.Line, path, Expected(f))
	case isNumeric(f) && leadingZero.MatchString(value):
		return fmt.Errorf("line %d: %s is %q; remove the leading zero, which means octal in YAML",
			node.Line, path, value)
	case isNumeric(f):
		value, _ = numberText(node)
	}

	if err := f.Value.Set(value); err != nil {
		return fmt.Errorf("line %d: %s is %q; must be %s", node.Line, path, value, Expected(f))
	}
	return nil
}

var leadingZero = regexp.MustCompile(`^[-+]?0[0-9_]+$`)

func isNumeric(f *flag.Flag) bool {
	if getter, ok := f.Value.(flag.Getter); ok {
		switch getter.Get().(type) {
		case int, int64, uint, uint64, float64:
			return true
		}
	}
	return false
}

// numberText returns a YAML number, such as 1e6 or 1_000, in decimal notation. For any other node, it returns
// the unchanged text and false.
func numberText(node *yaml.Node) (string, bool) {
	var number any
	if node.Kind != yaml.ScalarNode || node.Decode(&number) != nil {
		return node.Value, false
	}
	switch n := number.(type) {
	case int, int64, uint64:
		return fmt.Sprint(n), true
	case float64:
		if n == 0 { // This includes -0.0.
			return "0", true
		}
		if !math.IsInf(n, 0) && !math.IsNaN(n) {
			return strconv.FormatFloat(n, 'f', -1, 64), true
		}
	}
	return node.Value, false
}

// Irreversible is a flag.Value that decides when data is deleted. Its key in a file must have a value,
// because an unset template variable would otherwise select the default.
type Irreversible interface {
	flag.Value
	DeletesData()
}

// Structured is a flag.Value whose value in the configuration file may be a YAML mapping or list.
// The Set method receives the value in YAML flow style, such as {a: b}, just as from the command
// line.
type Structured interface {
	flag.Value
	AcceptsYAML()
}

// flowText returns a node as a YAML document in flow style, or "" for an empty mapping or list.
func flowText(node *yaml.Node) (string, error) {
	if len(node.Content) == 0 {
		return "", nil
	}
	text, err := yaml.Marshal(Flow(node))
	return strings.TrimSpace(string(text)), err
}

// List is a flag.Value for a comma-separated list of strings. If the flag is repeated on a command
// line, the values are appended.
type List struct {
	list *[]string
	// adding is true once the current configuration source has set the list. See NextLayer.
	adding bool
}

// NewList returns a flag.Value that stores its elements in *list. It initializes *list to an empty,
// non-nil slice.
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

// NextLayer makes the next call to Set replace the list instead of appending to it. This lets a
// source with higher precedence, such as the environment, override the configuration file.
func (v *List) NextLayer() { v.adding = false }
