package alertmanager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

// document is the body of /api/v1/alerts.
type document struct {
	Templates map[string]string `json:"template_files" yaml:"template_files"`
	Config    string            `json:"alertmanager_config" yaml:"alertmanager_config"`
}

func (d *document) equal(other *document) bool {
	return other != nil && d.Config == other.Config && maps.Equal(d.Templates, other.Templates)
}

// fetchConfig returns a nil document if the tenant has no configuration.
func (i *importer) fetchConfig(ctx context.Context, server *cli.Server) (_ *document, etag string, _ error) {
	res, etag, err := i.request(ctx, server, configPath, nil)
	if err != nil || res.Status == http.StatusNotFound {
		return nil, etag, err
	}
	if res.Status != http.StatusOK {
		return nil, "", res.Error()
	}
	var d document
	if yaml.Unmarshal(res.Body, &d) != nil || d.Config == "" { // A YAML error could quote a secret.
		return nil, "", fmt.Errorf("the response of %s%s is not a configuration", server.URL, configPath)
	}
	return &d, etag, nil
}

// storeConfig replaces the configuration that has the given ETag, and reads the result back.
func (i *importer) storeConfig(ctx context.Context, want *document, etag string) error {
	conditional := i.to
	conditional.IfMatch = etag
	res, _, err := i.request(ctx, &conditional, configPath, want)
	switch {
	case err != nil:
		return err
	case res.Status == http.StatusBadRequest, res.Status == http.StatusPreconditionFailed:
		return cli.CheckFailed(res.Error())
	case res.Status != http.StatusCreated:
		return res.Error()
	}
	have, _, err := i.fetchConfig(ctx, &i.to)
	if err == nil && !want.equal(have) {
		return cli.CheckFailed(errors.New("verification failed: the server returns a different configuration"))
	}
	return err
}

func (i *importer) readSourceConfig(ctx context.Context) (d *document, err error) {
	if i.configFile != "" {
		d, err = i.readFiles()
	} else if d, _, err = i.fetchConfig(ctx, &i.from); d == nil {
		if err == nil {
			err = errors.New("the tenant has no configuration")
		}
		err = fmt.Errorf("%w; for Prometheus Alertmanager, set -config-file", err)
	}
	if err != nil {
		return nil, err
	}
	for name, text := range d.Templates {
		if !utf8.ValidString(text) { // JSON would alter the text.
			return nil, fmt.Errorf("template file %s is not valid UTF-8", name)
		}
	}
	var root yaml.Node
	if err := yaml.Unmarshal([]byte(d.Config), &root); err != nil {
		return nil, err
	}
	return d, cli.CheckFailed(checkNotRedacted(&root))
}

// checkNotRedacted rejects the placeholder that Alertmanager prints instead of a secret. Such a configuration is
// valid, but cannot deliver notifications.
func checkNotRedacted(n *yaml.Node) error {
	if n.Value == "<secret>" {
		return fmt.Errorf("line %d has the placeholder <secret>; set -config-file to the original file", n.Line)
	}
	for _, child := range n.Content {
		if err := checkNotRedacted(child); err != nil {
			return err
		}
	}
	return nil
}

// readFiles reads the configuration file and the template files that it lists.
func (i *importer) readFiles() (*document, error) {
	text, err := os.ReadFile(i.configFile)
	if err != nil {
		return nil, err
	}
	var config struct {
		Templates []string
		Route     yaml.Node
	}
	if err := yaml.Unmarshal(text, &config); err != nil {
		return nil, fmt.Errorf("%s: %w", i.configFile, err)
	}
	if config.Route.IsZero() {
		return nil, fmt.Errorf("%s is not an Alertmanager configuration: it has no route", i.configFile)
	}

	d := &document{Config: string(text), Templates: map[string]string{}}
	var names []string // in the order of loading, because a later definition replaces an earlier one
	for _, pattern := range config.Templates {
		paths, err := i.findTemplates(pattern)
		if err != nil {
			return nil, err
		}
		for _, path := range paths {
			content, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			name := filepath.Base(path)
			if other, exists := d.Templates[name]; exists && other != string(content) {
				return nil, fmt.Errorf("different template files have the name %s; rename %s", name, path)
			}
			d.Templates[name] = string(content)
			names = append(names, name)
		}
	}
	if slices.ContainsFunc(config.Templates, func(pattern string) bool { return strings.Contains(pattern, "/") }) {
		d.Config, err = withTemplateNames(text, names)
	}
	return d, err
}

func (i *importer) findTemplates(pattern string) ([]string, error) {
	if i.templateDir != "" {
		pattern = filepath.Join(i.templateDir, filepath.Base(pattern))
	} else if !filepath.IsAbs(pattern) {
		pattern = filepath.Join(filepath.Dir(i.configFile), pattern)
	}
	paths, err := filepath.Glob(pattern)
	if err != nil {
		return nil, fmt.Errorf("template pattern %s: %w", pattern, err)
	}
	if len(paths) == 0 { // The files may exist only on the old server.
		return nil, fmt.Errorf("no template file matches %s; set -template-dir, or remove the pattern", pattern)
	}
	return paths, nil
}

// withTemplateNames replaces the list "templates", because uploaded files have no directory. It keeps comments.
func withTemplateNames(text []byte, names []string) (string, error) {
	var root yaml.Node
	if err := yaml.Unmarshal(text, &root); err != nil {
		return "", err
	}
	list := make([]any, len(names))
	for j, name := range names {
		list[j] = name
	}
	for pair := range slices.Chunk(root.Content[0].Content, 2) {
		if pair[0].Value == "templates" {
			if err := pair[1].Encode(list); err != nil {
				return "", err
			}
		}
	}
	useExactStyles(&root)
	var out strings.Builder
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	var want, got map[string]any
	if err := errors.Join(encoder.Encode(&root), encoder.Close(), yaml.Unmarshal(text, &want)); err != nil {
		return "", err
	}

	want["templates"] = list
	if yaml.Unmarshal([]byte(out.String()), &got) != nil || !reflect.DeepEqual(want, got) {
		return "", errors.New("cannot rewrite the list of templates; remove its directories, and set -template-dir")
	}
	return out.String(), nil
}

// useExactStyles avoids the block styles in which the YAML encoder can change white space.
func useExactStyles(n *yaml.Node) {
	if n.Style == yaml.FoldedStyle {
		n.Style = yaml.LiteralStyle
	}
	if strings.TrimLeft(n.Value, " \t\n") != n.Value {
		n.Style = yaml.DoubleQuotedStyle
	}
	for _, child := range n.Content {
		useExactStyles(child)
	}
}
