// Package yamlcost bounds the CPU time and the memory of decoding a tenant's YAML. The YAML library
// cannot be canceled, and has a quadratic or exponential cost for some inputs. Document.Parse is the entry point.
package yamlcost

import (
	"bytes"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings"
)

// These constants bound the cost of the YAML library, which cannot be canceled. They leave room for a
// realistic rule group of the maximum size.
const (
	// maxEntries limits the keys, list items and comments. The parser allocates up to three
	// nodes for an entry, even if the entry has only a few bytes.
	maxEntries = 110_000
	// maxCommentScans limits the comments times the indentation. The parser scans the preceding
	// comments once for each level of indentation that ends.
	maxCommentScans = 20_000_000

	maxKeys  = 256    // per mapping; the decoder compares all pairs of keys
	maxItems = 20_000 // per list; the decoder allocates a whole rule even for an empty item

	// These limits apply after the expansion of aliases and merge keys.
	maxDepth  = 32
	maxNodes  = 300_000
	maxGrowth = 3 // times Document.MaxBytes
)

// These constants estimate the memory of decoding, in bytes.
const (
	parsedEntryBytes = 500 // an entry in one tree
	parsedByteCost   = 6   // a byte of text with its copies
	decodedNodeBytes = 200 // a node after the expansion of aliases, as a Go value or an error
)

// Document describes a kind of YAML document.
type Document struct {
	Name        string            // the subject of error messages
	Advice      string            // tells the user how to fix a document that is too large
	MaxBytes    int               // the caller must reject a longer text
	SyntaxError func(error) error // converts an error of the YAML library
}

// Parse returns the tree of one YAML document. After it succeeds, body and the tree are safe to decode.
// An exceeded limit is an error of the kind errkind.Invalid or errkind.TooLarge.
//
// Parse calls admit with the memory of the tree, and then with the additional memory of decoding body once.
// It returns an error of admit unchanged.
func (d Document) Parse(body []byte, admit func(bytes int64) error) (*yaml.Node, error) {
	treeBytes, err := d.CheckText(body)
	if err != nil {
		return nil, err
	}
	if err := admit(treeBytes); err != nil {
		return nil, err
	}
	var root yaml.Node
	if err := settings.Decode(body, &root); err != nil { // This expands no alias and compares no keys.
		return nil, d.SyntaxError(err)
	}
	size := expandedSize{document: d}
	if err := size.add(&root, 0); err != nil {
		return nil, err
	}
	if err := admit(treeBytes + int64(decodedNodeBytes*size.nodes+size.bytes)); err != nil {
		return nil, err
	}
	return &root, nil
}

// CheckText bounds the cost of parsing body into a tree. It does not recognize strings, so it
// overestimates the cost of strings that contain punctuation. It returns the memory of the tree.
func (d Document) CheckText(body []byte) (int64, error) {
	if !utf8.Valid(body) { // The parser also accepts UTF-16, which would evade this scan.
		return 0, errkind.New(errkind.Invalid, "%s is not valid UTF-8", d.Name)
	}

	var entries, comments, indentation int
	for line := range bytes.FieldsFuncSeq(bytes.TrimLeft(body, "\ufeff"), isYAMLBreak) {
		if bytes.HasPrefix(line, []byte("%TAG")) { // The parser copies the directive into each node.
			return 0, errkind.New(errkind.Invalid, "the YAML directive %%TAG is not supported")
		}
		if bytes.ContainsRune(line, '#') {
			comments++
		}
		indentation = max(indentation, len(line)-len(bytes.TrimLeft(line, " \t-?:")))
		entries += countEntries(line)
	}

	if entries+2*comments > maxEntries { // A comment takes about twice the memory of another entry.
		return 0, d.TooLarge(maxEntries, "YAML entries, estimated from its punctuation and comments")
	}
	if comments > maxCommentScans/(indentation+1) {
		return 0, errkind.New(errkind.Invalid, "%s has too many comments for an indentation of %d columns",
			d.Name, indentation)
	}
	return int64(parsedEntryBytes*(entries+2*comments) + parsedByteCost*len(body)), nil
}

func isYAMLBreak(r rune) bool {
	return r == '\n' || r == '\r' || r == '\u0085' || r == '\u2028' || r == '\u2029'
}

// countEntries returns an upper bound for the number of keys and list items that start in a line.
func countEntries(line []byte) (n int) {
	keyCounted := false
	for i, c := range line {
		beforeBlank := i+1 == len(line) || line[i+1] <= ' '
		switch {
		case c == ',' || c == '[' || c == '{':
			n++
			keyCounted = true
		case beforeBlank && c == ':' && keyCounted:
			keyCounted = false
		case beforeBlank && (c == ':' || c == '-' || c == '?'):
			n++
		}
	}
	return n
}

// expandedSize is the size of a YAML tree in which each alias is replaced with its target.
type expandedSize struct {
	document     Document
	nodes, bytes int
}

// add counts node and its descendants. It stops at the first exceeded limit, which bounds its own cost.
func (s *expandedSize) add(node *yaml.Node, depth int) error {
	s.nodes++
	s.bytes += len(node.Value) + len(node.Tag)
	switch {
	case depth > maxDepth:
		return errkind.New(errkind.Invalid, "line %d: YAML nesting exceeds the limit of %d levels",
			node.Line, maxDepth)
	case s.nodes > maxNodes:
		return s.document.TooLarge(maxNodes, "YAML nodes after expanding aliases")
	case s.bytes > maxGrowth*s.document.MaxBytes:
		return s.document.TooLarge(s.document.MaxBytes, "bytes after expanding YAML aliases")
	case node.Kind == yaml.AliasNode:
		return s.add(node.Alias, depth+1)
	case node.Kind == yaml.MappingNode:
		if err := checkKeys(node); err != nil {
			return err
		}
	case len(node.Content) > maxItems:
		return s.document.TooLarge(maxItems, "items in a YAML list")
	}

	for _, child := range node.Content {
		if err := s.add(child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// checkKeys rejects a mapping with too many keys or with equal keys. The decoder would build one
// error for each pair of equal keys.
func checkKeys(mapping *yaml.Node) error {
	if len(mapping.Content) > 2*maxKeys {
		return errkind.New(errkind.Invalid, "line %d: YAML mapping exceeds the limit of %d keys",
			mapping.Line, maxKeys)
	}
	for i := 0; i < len(mapping.Content); i += 2 {
		for j := 0; j < i; j += 2 {
			key, first := mapping.Content[i], mapping.Content[j]
			if key.Kind == first.Kind && key.Value == first.Value {
				return errkind.New(errkind.Invalid, "line %d: mapping key %.100q already defined at line %d",
					key.Line, key.Value, first.Line)
			}
		}
	}
	return nil
}

// TooLarge returns the error for a document that exceeds a limit.
func (d Document) TooLarge(limit int, unit string) error {
	return errkind.New(errkind.TooLarge, "%s exceeds the limit of %d %s; %s", d.Name, limit, unit, d.Advice)
}
