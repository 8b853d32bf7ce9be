package tenants

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/settings"
)

// yamlFile is a configuration file that is edited in memory, and then saved.
type yamlFile struct {
	path        string
	mode        fs.FileMode
	old, edited []byte // old is nil if the file did not exist
}

func readYAMLFile(path string) (*yamlFile, error) {
	f := &yamlFile{path: path, mode: 0o644}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return nil, err
	}
	f.mode = info.Mode().Perm()
	f.old, err = os.ReadFile(path)
	return f, err
}

func (f *yamlFile) save() error { return cli.ReplaceFile(f.path, f.edited, f.mode) }

// restore undoes save.
func (f *yamlFile) restore() error {
	if f.old == nil {
		return os.Remove(f.path)
	}
	return cli.ReplaceFile(f.path, f.old, f.mode)
}

// extend appends entries, a slice or a map, to the collection under a top-level key.
//
// The YAML encoder keeps comments, but drops blank lines and changes the indentation. extend therefore
// inserts text, and uses the encoder's output only if the text would have another meaning.
func (f *yamlFile) extend(key string, entries any) error {
	text := string(f.old)
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	var doc, added yaml.Node
	decoder := yaml.NewDecoder(strings.NewReader(text))
	err := decoder.Decode(&doc)
	if errors.Is(err, io.EOF) { // The file is empty, or has only comments.
		section, err := encodeYAML(map[string]any{key: entries})
		f.edited = []byte(text + section)
		return err
	}
	if err := errors.Join(err, added.Encode(entries)); err != nil {
		return fmt.Errorf("%s: %w", f.path, err)
	}
	root := doc.Content[0]
	if root.Kind != yaml.MappingNode || !errors.Is(decoder.Decode(new(yaml.Node)), io.EOF) {
		return fmt.Errorf("%s must contain one YAML mapping", f.path)
	}
	at := 0
	for at < len(root.Content) && root.Content[at].Value != key {
		at += 2
	}
	if at == len(root.Content) {
		for other := range settings.Pairs(root) {
			if isSibling := key == "overrides" && other.Value == "defaults"; !isSibling &&
				!settings.IsExtension(other.Value) {
				return fmt.Errorf("%s has no top-level key %q", f.path, key)
			}
		}
		root.Style = 0
		root.Content = append(root.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, &yaml.Node{Kind: added.Kind})
	}

	name, section := root.Content[at], cmp.Or(root.Content[at+1].Alias, root.Content[at+1])
	indent := section.Column - 1
	switch {
	case section.Kind != added.Kind && section.Tag != "!!null":
		return fmt.Errorf("%s: line %d: %s has the wrong type", f.path, section.Line, key)
	case len(section.Content) == 0:
		indent = 2
		name.LineComment = cmp.Or(name.LineComment, section.LineComment)
		*section = yaml.Node{
			Kind: added.Kind, Anchor: section.Anchor,
			HeadComment: section.HeadComment, FootComment: section.FootComment,
		}
	}
	section.Content = append(section.Content, added.Content...)
	untagMergeKeys(root)
	encoded, err := encodeYAML(&doc)
	if err != nil {
		return err
	}
	addition, err := encodeYAML(&added)
	if err != nil {
		return err
	}

	end := strings.Count(text, "\n")
	if at+2 < len(root.Content) {
		end = min(end, root.Content[at+2].Line-1)
	}
	if err := settings.Resolve(root, len(encoded)); err != nil {
		return fmt.Errorf("%s: %w", f.path, err)
	}
	for _, candidate := range []string{insertLines(text, end, indent, addition), encoded} {
		if got, err := settings.Parse([]byte(candidate)); err == nil && equalNodes(root, got) {
			f.edited = []byte(candidate)
			return nil
		}
	}
	return fmt.Errorf("cannot extend %s without changing its other entries", f.path)
}

func equalNodes(a, b *yaml.Node) bool {
	return a.ShortTag() == b.ShortTag() && a.Value == b.Value && slices.EqualFunc(a.Content, b.Content, equalNodes)
}

// untagMergeKeys stops the encoder from writing merge keys as "!!merge <<".
func untagMergeKeys(n *yaml.Node) {
	if n.Tag == "!!merge" {
		n.Tag = ""
	}
	for _, child := range n.Content {
		untagMergeKeys(child)
	}
}

// insertLines inserts indented lines after line number end, but before blank lines and top-level comments.
func insertLines(text string, end, indent int, addition string) string {
	lines := slices.Collect(strings.Lines(text))
	for end > 0 && (strings.TrimSpace(lines[end-1]) == "" || lines[end-1][0] == '#') {
		end--
	}
	var added []string
	for line := range strings.Lines(addition) {
		added = append(added, strings.Repeat(" ", indent)+line)
	}
	return strings.Join(slices.Insert(lines, end, added...), "")
}

func encodeYAML(v any) (string, error) {
	var out strings.Builder
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(v), encoder.Close())
	return out.String(), err
}
