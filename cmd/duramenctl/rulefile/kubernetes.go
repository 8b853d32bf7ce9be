package rulefile

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/ruler/rulestore"
)

const (
	ruleKind         = "PrometheusRule"
	defaultPrefix    = "kubernetes"
	defaultNamespace = "default"

	// sourceTenantsAnnotation is Grafana Alloy's substitute for source_tenants, which a PrometheusRule lacks.
	sourceTenantsAnnotation = "monitoring.grafana.com/source_tenants"
)

// objectNamespace matches PREFIX/NAMESPACE/NAME. No part contains a slash, so two objects cannot collide. The
// rule namespaces of Grafana Alloy have four parts.
var objectNamespace = regexp.MustCompile(`^[^/]+/[^/]+/[^/]+$`)

// otherFields, if inlined, makes a strict decoder accept unknown fields.
type otherFields map[string]yaml.Node

// object is a Kubernetes object or list. Other kinds than PrometheusRule have only Kind and Other.
type object struct {
	Kind     string
	Metadata struct {
		Name, Namespace, Continue string

		Annotations map[string]string
		Other       otherFields `yaml:",inline"`
	}
	Spec  *ruleSpec
	Items []object
	Other otherFields `yaml:",inline"`
}

type ruleSpec struct{ Groups []rulestore.FileGroup }

func (o *object) isList() bool { return o.Kind == "List" || o.Kind == ruleKind+"List" }

// UnmarshalYAML decodes the fields that the kind needs.
func (o *object) UnmarshalYAML(decode func(any) error) error {
	var head struct {
		Kind  string
		Other otherFields `yaml:",inline"`
	}
	if err := decode(&head); err != nil {
		return err
	}
	o.Kind = head.Kind
	switch {
	case o.Kind == ruleKind || o.isList():
		type fields object
		err := errors.Join(unsetEmptyDurations(head.Other["spec"]), decode((*fields)(o)))
		if err != nil && o.Kind == ruleKind && o.Metadata.Name != "" {
			return fmt.Errorf("%w (in PrometheusRule %s)", err, path.Join(o.Metadata.Namespace, o.Metadata.Name))
		}
		return err
	case o.Kind == "Status":
		return errors.New(" the input is an error response of the Kubernetes API")
	case strings.HasPrefix("List", o.Kind) || strings.HasPrefix(ruleKind+"List", o.Kind):
		// kubectl prints the kind after the items, so a complete kind proves that no item is missing.
		return errors.New(" the kind of a Kubernetes object is missing or incomplete; the input may be truncated")
	case strings.EqualFold(strings.TrimSuffix(o.Kind, "s"), ruleKind):
		return fmt.Errorf(" unknown kind %q; did you mean %q?", o.Kind, ruleKind)
	}
	o.Other = head.Other
	return nil
}

// Skipped is a Kubernetes object that is not a PrometheusRule.
type Skipped struct {
	Kind, Name string
	YAML       []byte // all fields except the kind
}

func (f *File) addSkipped(o *object) error {
	var metadata struct{ Name string }
	node := o.Other["metadata"]
	_ = node.Decode(&metadata) // The name is only for messages.
	text, err := yaml.Marshal(o.Other)
	f.Skipped = append(f.Skipped, Skipped{Kind: o.Kind, Name: metadata.Name, YAML: text})
	return err
}

// unsetEmptyDurations replaces empty durations with null. The Prometheus Operator accepts them, unlike Prometheus.
func unsetEmptyDurations(spec yaml.Node) error {
	var durations struct {
		Groups []struct {
			Interval    emptyAsNull
			QueryOffset emptyAsNull `yaml:"query_offset"`
			Rules       []struct{ For emptyAsNull }
		}
	}
	err := spec.Decode(&durations)
	if errors.As(err, new(*yaml.TypeError)) {
		return nil // The caller decodes the same nodes, and reports the error with better names.
	}
	return err
}

type emptyAsNull struct{}

// UnmarshalYAML changes the node itself.
func (*emptyAsNull) UnmarshalYAML(node *yaml.Node) error {
	if node.Kind == yaml.ScalarNode && node.Value == "" {
		node.Tag, node.Style = "!!null", 0
	}
	return nil
}

// Owns reports whether a PrometheusRule could have produced a rule namespace.
func (r Reader) Owns(namespace string) bool {
	return objectNamespace.MatchString(namespace) && strings.HasPrefix(namespace, r.root())
}

// root returns the start of the rule namespaces of all objects.
func (r Reader) root() string { return string(cmp.Or(r.prefix, defaultPrefix)) + "/" }

// addObject adds the rule groups of an object, or of all items of a list.
func (r Reader) addObject(file *File, o *object) error {
	if o.isList() {
		if o.Metadata.Continue != "" {
			return errors.New(" the list is incomplete, because metadata.continue is set")
		}
		before := len(file.Objects)
		var problems []error
		for i := range o.Items {
			problems = append(problems, r.addObject(file, &o.Items[i]))
		}
		file.emptyList = file.emptyList || len(file.Objects) == before
		return errors.Join(problems...)
	}
	if o.Kind != ruleKind {
		if r.Foreign {
			return file.addSkipped(o)
		}
		return nil
	}

	id := cmp.Or(o.Metadata.Namespace, string(r.namespace), defaultNamespace) + "/" + o.Metadata.Name
	namespace := r.root() + id
	if !r.Owns(namespace) {
		return fmt.Errorf(" invalid rule namespace %q: a PrometheusRule needs metadata.name, and its name, its "+
			"namespace and -kubernetes.prefix must not contain a slash", namespace)
	}
	if o.Spec == nil {
		return fmt.Errorf(" PrometheusRule %s has no spec", id)
	}
	if o.Other["groups"].Kind != 0 || o.Other["rules"].Kind != 0 {
		return fmt.Errorf(" PrometheusRule %s has groups or rules outside its spec; check the indentation", id)
	}
	file.Objects = append(file.Objects, namespace)
	sources := strings.Fields(strings.ReplaceAll(o.Metadata.Annotations[sourceTenantsAnnotation], ",", " "))
	if err := r.addGroups(file, namespace, o.Spec.Groups, sources); err != nil {
		return fmt.Errorf("%w (in PrometheusRule %s)", err, id)
	}
	return nil
}
