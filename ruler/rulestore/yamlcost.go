package rulestore

import (
	"bytes"
	"errors"
	"io"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/tenant/inputcost/yamlcost"
)

// admitStep is called before each step of parsing, with the additional memory that the step needs. Its error
// ends the parsing, and is returned unchanged.
type admitStep func(bytes int64) error

// decodeUntrusted decodes one YAML document of a tenant, and rejects unknown fields. Its cost is
// bounded for every body of up to MaxGroupBytes. It also returns the document's tree, which is safe to
// decode again. Errors are of the kinds errkind.Invalid and errkind.TooLarge.
func decodeUntrusted(body []byte, into any, admit admitStep) (*yaml.Node, error) {
	root, err := groupDocument().Parse(body, admit)
	if err != nil {
		return nil, err
	}

	// Node.Decode cannot reject unknown fields, so the text is parsed again.
	strict := yaml.NewDecoder(bytes.NewReader(body))
	strict.KnownFields(true)
	if err := strict.Decode(into); err != nil && !errors.Is(err, io.EOF) {
		return nil, invalidYAML(err)
	}
	return root, admit(0)
}

func groupDocument() yamlcost.Document {
	return yamlcost.Document{
		Name: "rule group", Advice: "split it into smaller groups", MaxBytes: MaxGroupBytes, SyntaxError: invalidYAML,
	}
}

func groupTooLarge(limit int, unit string) error { return groupDocument().TooLarge(limit, unit) }
