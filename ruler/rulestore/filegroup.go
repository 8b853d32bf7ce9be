package rulestore

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"
)

// FileGroup is a rule group in a trusted YAML file, with the positions of its rules.
type FileGroup struct {
	fields    fileFields
	positions filePositions
}

type fileFields struct {
	Group postedGroup `yaml:",inline"`

	// Strategy is a setting of the Thanos Ruler. It has no effect, as in a Prometheus that an operator manages.
	Strategy string `yaml:"partial_response_strategy"`
}

type filePositions ruleNodes

// UnmarshalYAML ignores unknown fields, even if the decoder is strict.
func (p *filePositions) UnmarshalYAML(node *yaml.Node) error { return node.Decode((*ruleNodes)(p)) }

// UnmarshalYAML decodes the group. Only this form of the method inherits yaml.Decoder.KnownFields.
func (g *FileGroup) UnmarshalYAML(decode func(any) error) error {
	if err := decode(&g.fields); err != nil {
		return invalidYAML(err)
	}
	return decode(&g.positions)
}

// Spec returns the group, which may be invalid.
func (g *FileGroup) Spec() Spec { return g.fields.Group.Spec }

// Validate checks the group like the rule configuration API. The error lists the problems with their positions.
func (g *FileGroup) Validate(expressions parser.Parser) (err error) {
	if !slices.Contains([]string{"", "abort", "warn"}, strings.ToLower(g.fields.Strategy)) {
		err = fmt.Errorf("group %.200q: partial_response_strategy must be abort or warn", g.fields.Group.Name)
	}
	nodes := slices.DeleteFunc(slices.Clone(g.positions.Rules), func(n *ruleNode) bool { return n == nil })
	return errors.Join(err, g.fields.Group.validate(nodes, expressions))
}
