package amconfig

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	_ "time/tzdata" // Time intervals have a location, and the container image has no zone files.
	"unicode/utf8"

	"github.com/prometheus/alertmanager/config"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
	"github.com/duramendb/duramen/tenant/inputcost/yamlcost"
)

const (
	// MaxBodyBytes limits the input of Decode. It leaves room for indentation and escaping.
	MaxBodyBytes = 2 * MaxBytes

	maxTemplateFiles = 100
	maxNameBytes     = 255 // of a template file, a receiver or a time interval
	jsonByteCost     = 20  // the memory for decoding one byte of JSON
)

// reservation adds up the memory of one call of Decode or Parse.
type reservation struct {
	reserve        func(total int64) error
	used, reserved int64
	err            error // the first error of reserve
}

func (r *reservation) add(n int64) error {
	r.used += n
	return r.borrow(0)
}

// borrow reserves n bytes that are needed only until the next call.
func (r *reservation) borrow(n int64) error {
	if r.err == nil && r.used+n > r.reserved {
		r.reserved = r.used + n
		r.err = r.reserve(r.reserved)
	}
	return r.err
}

// finish must be deferred. It classifies the error, and recovers from the panics of Alertmanager's parser.
func (r *reservation) finish(err *error) {
	if recover() != nil {
		*err = errIncomplete
	}
	if *err != nil {
		*err = cmp.Or(r.err, errkind.New(errkind.Invalid, "%.500s", strings.ToValidUTF8((*err).Error(), "?")))
	}
}

func document() yamlcost.Document {
	return yamlcost.Document{
		Name: "configuration", Advice: "remove unused routes, receivers or templates", MaxBytes: MaxBytes,
		SyntaxError: withoutValues,
	}
}

// Decode reads a YAML or JSON document with the keys alertmanager_config and template_files.
//
// It calls reserve with the total memory before it is allocated, and returns an error of reserve unchanged.
// Other errors are of the kind errkind.Invalid, and contain no secrets.
func Decode(body []byte, reserve func(int64) error) (d Definition, err error) {
	memory := &reservation{reserve: reserve}
	defer memory.finish(&err)
	switch {
	case len(body) > MaxBodyBytes:
		err = document().TooLarge(MaxBytes, "bytes")
	case utf8.Valid(body) && json.Valid(body): // The YAML library rejects the surrogate pairs of JSON.
		d, err = decodeJSON(body, memory)
	default:
		d, err = decodeYAML(body, memory)
	}
	return d, cmp.Or(err, d.check())
}

func decodeJSON(body []byte, memory *reservation) (Definition, error) {
	if err := memory.add(jsonByteCost * int64(len(body))); err != nil {
		return Definition{}, err
	}
	var d struct {
		Templates map[string]string `json:"template_files"`
		Text      string            `json:"alertmanager_config"`
	}
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&d); err != nil {
		return Definition{}, fmt.Errorf("%w: %w", errEnvelope, err)
	}
	return Definition(d), nil
}

func decodeYAML(body []byte, memory *reservation) (d Definition, err error) {
	root, err := document().Parse(body, memory.add)
	if err != nil {
		return d, err
	}
	for _, e := range entries(root) {
		if e.key.Value != "alertmanager_config" && e.key.Value != "template_files" {
			return d, atLine(e.key, fmt.Errorf("unknown key: %w", errEnvelope))
		}
	}
	if err := root.Decode(&d); err != nil {
		return d, fmt.Errorf("%w: %w", errEnvelope, withoutValues(err))
	}
	return d, nil
}

func (d Definition) check() error {
	if len(d.Templates) > maxTemplateFiles {
		return document().TooLarge(maxTemplateFiles, "template files")
	}
	size, valid := len(d.Text), utf8.ValidString(d.Text)
	for name, text := range d.Templates {
		// Tools that download a configuration use the name as a path.
		if strings.Trim(name, ".") == "" || len(name) > maxNameBytes || strings.ContainsAny(name, "/\\\x00") {
			return fmt.Errorf("template_files: %.100q must be a file name without a directory", name)
		}
		size += len(name) + len(text)
		valid = valid && utf8.ValidString(name) && utf8.ValidString(text)
	}
	if size > MaxBytes {
		return document().TooLarge(MaxBytes, "bytes")
	}
	if !valid {
		return errEncoding
	}
	return nil
}

// Parse validates the configuration of a tenant. It treats reserve and errors as Decode does. Line numbers
// refer to d.Text, or to the template file that the error names.
func Parse(d Definition, reserve func(int64) error) (_ *Config, err error) {
	memory := &reservation{reserve: reserve}
	defer memory.finish(&err)
	if err := d.check(); err != nil {
		return nil, err
	}
	root, err := document().Parse([]byte(d.Text), memory.add)
	if err != nil {
		return nil, err
	}
	cost := costScan{memory: memory, items: map[string]int{}}
	if err := walk(root, "", cost.visit); err != nil {
		return nil, err
	}
	retained := configBytes + cost.retained + cost.patterns.bytes()
	if err := memory.add(retained + cost.temporary + cost.patterns.bytes()); err != nil {
		return nil, err
	}

	enableUTF8()
	parsed, err := config.Load(d.Text)
	if err != nil {
		return nil, explain(root, err)
	}
	inherited, err := checkRoute(parsed.Route, child(root, "route"), inheritance{})
	if err := cmp.Or(err, checkSettings(parsed, root), memory.add(inherited)); err != nil {
		return nil, err
	}

	c := newConfig(parsed)
	if err := c.addTemplates(parsed.Templates, d.Templates, root, memory); err != nil {
		return nil, err
	}
	c.redacted = redact(parsed)
	c.Bytes = retained + inherited + c.Templates.Bytes() + int64(len(c.redacted))
	return c, nil
}

// addTemplates parses the uploaded files that the patterns select. It ignores the directory of a pattern.
func (c *Config) addTemplates(patterns []string, files map[string]string, root *yaml.Node, memory *reservation) error {
	var selected []string // A file that matches several patterns is parsed once, at its last position.
	names := slices.Sorted(maps.Keys(files))
	for _, pattern := range patterns {
		for _, name := range names {
			ok, err := path.Match(path.Base(pattern), name)
			if err != nil {
				return atLine(child(root, "templates"), fmt.Errorf("templates: %q: %w", pattern, err))
			}
			if ok {
				selected = append(slices.DeleteFunc(selected, func(s string) bool { return s == name }), name)
			}
		}
	}

	if len(selected) < len(files) {
		c.warn("a template file is ignored, because no pattern in templates selects it")
	} else if len(patterns) > 0 && len(files) == 0 {
		c.warn("templates selects no file; upload the files in template_files")
	}
	for _, name := range selected {
		if err := memory.borrow(c.Templates.Bytes() + templates.ParseBytes(files[name])); err != nil {
			return err
		}
		if err := c.Templates.Add(name, files[name]); err != nil {
			return fmt.Errorf("template file %s: %w", name, err)
		}
	}
	return nil
}

// LoadFile reads the operator's alertmanager.yml, and the template files that it selects relative to its
// directory. The configuration may use files and proxies. Only its templates have limits.
func LoadFile(path string) (_ *Config, err error) {
	memory := &reservation{reserve: func(int64) error { return nil }}
	defer memory.finish(&err)
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	enableUTF8()
	parsed, err := config.LoadFile(path)
	if err != nil {
		root, syntaxErr := document().Parse(text, memory.add)
		if syntaxErr != nil {
			return nil, fmt.Errorf("%s: %w", path, withoutValues(err))
		}
		return nil, fmt.Errorf("%s: %w", path, explain(root, err))
	}
	if err := checkSupported(parsed); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	c := newConfig(parsed)
	for _, pattern := range parsed.Templates {
		if err := c.readTemplates(pattern); err != nil {
			return nil, fmt.Errorf("templates %s: %w", pattern, err)
		}
	}
	c.Operator = true
	c.redacted = redact(parsed)
	c.Bytes = configBytes + c.Templates.Bytes() + int64(len(c.redacted)+len(text))
	return c, nil
}

func (c *Config) readTemplates(pattern string) error {
	names, err := filepath.Glob(pattern)
	if err != nil {
		return err
	}
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		if err := c.Templates.Add(filepath.Base(name), string(text)); err != nil {
			return err
		}
	}
	return nil
}
