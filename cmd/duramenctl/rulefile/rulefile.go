// Package rulefile reads rule groups from Prometheus rule files, mimirtool files and PrometheusRule objects.
// Reader.Read reads the arguments of a command, and Reader.Parse reads one input. Package ruler/rulestore
// validates the groups.
package rulefile

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/ruler/rulestore"
)

const (
	// Stdin is the File.Name of standard input. The argument "-" selects it.
	Stdin = "stdin"

	// maxFileBytes limits one input. The parsed YAML needs many times as much memory.
	maxFileBytes = 128 << 20
)

// NewParser returns a PromQL parser with all optional features enabled. The server itself rejects
// the features that its configuration does not allow.
func NewParser() parser.Parser {
	return parser.NewParser(parser.Options{
		EnableExperimentalFunctions:  true,
		EnableExtendedRangeSelectors: true,
		EnableBinopFillModifiers:     true,
		ExperimentalDurationExpr:     true,
	})
}

// File is the content of one input.
type File struct {
	Name   string
	Groups []rulestore.Group
	// Objects holds the rule namespace of each PrometheusRule, even if the object has no groups.
	Objects []string
	// Skipped holds the Kubernetes objects of other kinds. It is empty unless Reader.Foreign is set.
	Skipped []Skipped

	documents int  // YAML documents that are not empty
	plain     bool // true if a document has the format of Prometheus or mimirtool
	emptyList bool // true if a Kubernetes list has no PrometheusRule
	blank     bool // true if a YAML document is empty
	noGroups  bool // true if a plain document lacks the key "groups"
	unlisted  bool // true if a PrometheusRule is outside a list
	piped     bool // true if the input is not a regular file
}

// Reader reads rule files. The zero value uses the defaults of the flags.
type Reader struct {
	// Foreign accepts the rules of another system. Unknown fields are ignored, and groups are not validated.
	Foreign bool

	prefix, namespace nonEmpty
}

// nonEmpty is a flag.Value that rejects an empty value. An unset shell variable would otherwise select the
// default, and the command would replace the rules of another cluster.
type nonEmpty string

func (s *nonEmpty) String() string { return string(*s) }

func (s *nonEmpty) Set(value string) error {
	if value == "" {
		return errors.New("must not be empty")
	}
	*s = nonEmpty(value)
	return nil
}

// RegisterFlags registers the flags that map PrometheusRule objects to rule namespaces.
func (r *Reader) RegisterFlags(f *flag.FlagSet) {
	r.prefix, r.namespace = defaultPrefix, defaultNamespace
	f.Var(&r.prefix, "kubernetes.prefix",
		"A PrometheusRule becomes the rule namespace `PREFIX`/NAMESPACE/NAME. Use one prefix per cluster.")
	f.Var(&r.namespace, "kubernetes.namespace",
		"Kubernetes `namespace` of PrometheusRule objects without metadata.namespace.")
}

// Read parses the named files, where "-" means stdin. It joins all validation errors into one error that
// matches cli.ErrCheckFailed.
func (r Reader) Read(stdin io.Reader, names []string) (files Files, _ error) {
	if len(names) == 0 {
		return nil, cli.Usagef(`expected at least one rule file as argument, or "-" for standard input`)
	}
	var problems []error
	for _, name := range names {
		content, piped, err := readInput(stdin, name)
		if err != nil {
			return nil, err
		}
		if name == "-" {
			name = Stdin
		}
		file, err := r.Parse(name, content)
		file.piped = piped
		if err == nil && piped && file.documents == 0 {
			err = file.emptyError()
		}
		files = append(files, file)
		problems = append(problems, err)
	}
	return files, cli.CheckFailed(errors.Join(append(problems, files.checkDuplicates())...))
}

func readInput(in io.Reader, name string) (content []byte, piped bool, _ error) {
	piped = true
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, false, err
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			return nil, false, err
		}
		in = f
		piped = !info.Mode().IsRegular()
	}
	content, err := io.ReadAll(io.LimitReader(in, maxFileBytes+1))
	if len(content) > maxFileBytes {
		err = fmt.Errorf("input %q is larger than %d MiB", name, maxFileBytes>>20)
	}
	return content, piped, err
}

// Parse parses a stream of YAML documents, or one JSON document. It skips Kubernetes objects of other kinds.
// Each line of the error starts with the name. If only the validation of rules fails, the File has all groups.
func (r Reader) Parse(name string, content []byte) (File, error) {
	file := File{Name: name}
	decoder := yaml.NewDecoder(bytes.NewReader(content))
	decoder.KnownFields(!r.Foreign)
	var problems []error
	for {
		var d *document
		if err := decoder.Decode(&d); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			problems = append(problems, describeYAMLError(err))
			break
		}
		if d == nil {
			file.blank = true
			continue
		}

		file.documents++
		if d.object != nil {
			file.unlisted = file.unlisted || d.object.Kind == ruleKind
			problems = append(problems, r.addObject(&file, d.object))
			continue
		}
		if r.Foreign && d.plain.Groups == nil {
			problems = append(problems, errors.New(` not a rule file: the list "groups" is missing`))
		}
		file.plain = true
		file.noGroups = file.noGroups || d.plain.Groups == nil
		namespace := cmp.Or(d.plain.Namespace, strings.TrimSuffix(filepath.Base(name), filepath.Ext(name)))
		problems = append(problems, r.addGroups(&file, namespace, d.plain.Groups, nil))
	}
	if err := errors.Join(problems...); err != nil {
		return file, errors.New(name + ":" + strings.ReplaceAll(err.Error(), "\n", "\n"+name+":"))
	}
	return file, nil
}

// addGroups adds and validates groups. The source tenants apply to the groups that have none.
func (r Reader) addGroups(f *File, namespace string, groups []rulestore.FileGroup, sourceTenants []string) error {
	var problems []error
	for _, g := range groups {
		spec := g.Spec()
		if len(spec.SourceTenants) == 0 {
			spec.SourceTenants = sourceTenants
		}
		f.Groups = append(f.Groups, spec.In(namespace))
		if !r.Foreign {
			problems = append(problems, g.Validate(NewParser()))
		}
	}
	return errors.Join(problems...)
}

// document is a Kubernetes object or, if object is nil, a plain rule file.
type document struct {
	object *object
	plain  plainDocument
}

// plainDocument has the format of Prometheus. Only files for mimirtool set the namespace.
type plainDocument struct {
	Namespace string
	Groups    []rulestore.FileGroup
}

// UnmarshalYAML detects the format. Only this form of the method inherits yaml.Decoder.KnownFields.
func (d *document) UnmarshalYAML(decode func(any) error) error {
	var fields otherFields
	if err := decode(&fields); err != nil {
		return err
	}
	if fields["apiVersion"].Kind != 0 || fields["kind"].Kind != 0 {
		return decode(&d.object)
	}
	return decode(&d.plain)
}

// describeYAMLError replaces the names of Go types with terms that users know.
func describeYAMLError(err error) error {
	return errors.New(strings.NewReplacer("yaml: unmarshal errors:\n  ", "", "\n  ", "\n",
		"type rulefile.plainDocument", "a rule file", "rulefile.otherFields", "a rule file",
		"type rulefile.ruleSpec", "the spec of a PrometheusRule",
		"[]rulestore.FileGroup", "a list of rule groups").Replace(err.Error()))
}
