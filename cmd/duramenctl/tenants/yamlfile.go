package tenants

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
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
	if len(root.Content) == 0 {
		root.Style, root.Content = 0, []*yaml.Node{{Kind: yaml.ScalarNode, Value: key}, {Kind: added.Kind}}
	}
	at := slices.IndexFunc(root.Content, func(n *yaml.Node) bool { return n.Value == key })
	if at%2 != 0 {
		return fmt.Errorf("%s has no top-level key %q", f.path, key)
	}

	name, section := root.Content[at], root.Content[at+1]
	indent := section.Column - 1
	switch {
	case section.Kind != added.Kind && section.Tag != "!!null":
		return fmt.Errorf("%s: line %d: %s has the wrong type", f.path, section.Line, key)
	case len(section.Content) == 0:
		indent = 2
		name.LineComment = cmp.Or(name.LineComment, section.LineComment)
		*section = yaml.Node{Kind: added.Kind, HeadComment: section.HeadComment, FootComment: section.FootComment}
	}
	section.Content = append(section.Content, added.Content...)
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
	for _, candidate := range []string{insertLines(text, end, indent, addition), encoded} {
		var want, got any
		if doc.Decode(&want) == nil && yaml.Unmarshal([]byte(candidate), &got) == nil && reflect.DeepEqual(want, got) {
			f.edited = []byte(candidate)
			return nil
		}
	}
	return fmt.Errorf("cannot extend %s without changing its other entries", f.path)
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
