package settings

import (
	"bytes"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// These constants bound the size of a file after the expansion of its aliases. Thousands of tenants may
// share one long list, so the whole file may grow much more than one of its values.
const (
	nodeBytes        = 16
	baseBytes        = 4 << 20
	maxValueGrowth   = 16
	maxFileGrowth    = 2000
	maxExpandedBytes = 1 << 30
)

// A reference such as ${A} is not valid YAML inside [] or {}. Private-use characters replace its braces
// while the text is parsed.
const openBrace, closeBrace = "\uE000", "\uE001"

var bracedName = regexp.MustCompile(`\$\{(\w+(?::[^{}\n]*)?)\}`)

// Parse returns the root of a single YAML document, without aliases and merge keys. Nodes can have several
// parents. The root of an empty document is null. Parse rejects duplicate keys, cycles and excessive aliases.
func Parse(data []byte) (*yaml.Node, error) { return parse(data, false) }

// ParseLikeCortex is like Parse, but a merge key overrides the keys before it, as in Cortex's YAML library.
func ParseLikeCortex(data []byte) (*yaml.Node, error) { return parse(data, true) }

func parse(data []byte, mergeOverrides bool) (*yaml.Node, error) {
	r := newResolver(len(data))
	r.mergeOverrides = mergeOverrides
	if bracedName.Match(data) && !bytes.ContainsAny(data, openBrace+closeBrace) {
		data = bracedName.ReplaceAll(data, []byte("$$"+openBrace+"${1}"+closeBrace))
		r.restore = strings.NewReplacer(openBrace, "{", closeBrace, "}")
	}
	var doc yaml.Node
	if err := Decode(data, &doc); err != nil {
		return nil, err
	}
	if len(doc.Content) == 0 {
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null"}, nil
	}
	root, _, err := r.resolve(doc.Content[0], 0)
	return root, err
}

// Resolve changes a tree in place to the form that Parse returns. textBytes is the length of its source.
func Resolve(root *yaml.Node, textBytes int) error {
	_, _, err := newResolver(textBytes).resolve(root, 0)
	return err
}

// resolver replaces aliases and merge keys. It visits each node once.
type resolver struct {
	textBytes      int64
	mergeOverrides bool
	restore        *strings.Replacer
	sizes          map[*yaml.Node]int64 // expanded sizes of the resolved anchors
}

func newResolver(textBytes int) *resolver {
	return &resolver{textBytes: int64(textBytes), sizes: map[*yaml.Node]int64{}}
}

// resolve returns the replacement of n and its expanded size.
func (r *resolver) resolve(n *yaml.Node, depth int) (*yaml.Node, int64, error) {
	if n.Kind == yaml.AliasNode {
		size, done := r.sizes[n.Alias]
		if !done {
			return nil, 0, fmt.Errorf("line %d: the anchor %s contains itself", n.Line, n.Value)
		}
		return n.Alias, size, nil
	}
	if n.Tag == "!!binary" {
		return nil, 0, fmt.Errorf("line %d: the tag !!binary is not supported", n.Line)
	}
	if r.restore != nil {
		n.Value = r.restore.Replace(n.Value)
	}

	limit := baseBytes + maxValueGrowth*r.textBytes
	if depth < 2 && n.Anchor == "" {
		limit = max(limit, min(baseBytes+maxFileGrowth*r.textBytes, maxExpandedBytes))
	}
	size := int64(nodeBytes + len(n.Value))
	for i, child := range n.Content {
		resolved, childSize, err := r.resolve(child, depth+1)
		if err != nil {
			return nil, 0, err
		}
		if size += childSize; size > limit {
			return nil, 0, fmt.Errorf("line %d: YAML aliases expand to more than %d MiB", child.Line, limit>>20)
		}
		n.Content[i] = resolved
	}
	if n.Anchor != "" {
		r.sizes[n] = size
	}
	if n.Kind == yaml.MappingNode {
		return n, size, r.merge(n)
	}
	return n, size, nil
}

// merge checks the keys of a mapping, and replaces its merge key. Explicit keys take precedence over merged
// keys, and an earlier merged mapping takes precedence over a later one.
func (r *resolver) merge(n *yaml.Node) error {
	seen := map[string]bool{}
	at := -1
	for key := range Pairs(n) {
		switch {
		case key.Kind != yaml.ScalarNode:
			return fmt.Errorf("line %d: a key must not be a list or a mapping", key.Line)
		case seen[key.Value]:
			return fmt.Errorf("line %d: %.200s is set more than once", key.Line, key.Value)
		case key.Value == "<<" && key.Tag != "!!str":
			at = 2 * len(seen)
		}
		seen[key.Value] = true
	}
	if at < 0 {
		return nil
	}

	before, after := n.Content[:at], n.Content[at+2:]
	sources := n.Content[at+1 : at+2]
	if sources[0].Kind == yaml.SequenceNode {
		sources = sources[0].Content
	}
	var merged []*yaml.Node
	for _, source := range sources {
		if source.Kind != yaml.MappingNode {
			return fmt.Errorf("line %d: the value of << must be a mapping or a list of mappings", n.Content[at].Line)
		}
		merged = append(merged, source.Content...)
	}
	byPrecedence := slices.Concat(before, after, merged)
	if r.mergeOverrides {
		byPrecedence = slices.Concat(after, merged, before)
	}

	clear(seen)
	n.Content = nil
	for pair := range slices.Chunk(byPrecedence, 2) {
		if !seen[pair[0].Value] {
			n.Content = append(n.Content, pair...)
		}
		seen[pair[0].Value] = true
	}
	return nil
}

// Pairs iterates over the keys and values of a mapping. Other nodes and nil have no pairs.
func Pairs(n *yaml.Node) iter.Seq2[*yaml.Node, *yaml.Node] {
	return func(yield func(key, value *yaml.Node) bool) {
		for i := 0; n != nil && n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
			if !yield(n.Content[i], n.Content[i+1]) {
				return
			}
		}
	}
}

// Lookup returns the value at a path of keys that are separated by dots, or nil.
func Lookup(n *yaml.Node, path string) *yaml.Node {
	first, rest, nested := strings.Cut(path, ".")
	for key, value := range Pairs(n) {
		if key.Value == first && nested {
			return Lookup(value, rest)
		}
		if key.Value == first {
			return value
		}
	}
	return nil
}

// IsNull reports whether n is missing or has no value.
func IsNull(n *yaml.Node) bool { return n == nil || n.ShortTag() == "!!null" }

// CheckMapping returns an error unless n is a mapping or null. path names n in the error.
func CheckMapping(n *yaml.Node, path string) error {
	if IsNull(n) || n.Kind == yaml.MappingNode {
		return nil
	}
	return fmt.Errorf("line %d: %s must be a mapping; write its settings below it as \"key: value\"", n.Line, path)
}

// IsExtension reports whether a top-level key only holds anchors, as in Docker Compose.
func IsExtension(key string) bool { return strings.HasPrefix(key, "x-") }

// Flow returns a copy of a resolved tree in flow style, without anchors and comments. A nested key without a value
// is encoded as an empty string. Prometheus reads the fields of a relabeling rule in the same way.
func Flow(n *yaml.Node) *yaml.Node {
	plain := &yaml.Node{Kind: n.Kind, Tag: n.Tag, Value: n.Value, Style: yaml.FlowStyle}
	if n.Tag == "!!str" {
		plain.Style = yaml.DoubleQuotedStyle
	}
	for _, child := range n.Content {
		plain.Content = append(plain.Content, Flow(child))
	}
	return plain
}
