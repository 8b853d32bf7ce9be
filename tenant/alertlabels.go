package tenant

import (
	"errors"
	"fmt"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/settings"
)

// LabelSet is a setting that holds labels. It accepts a YAML mapping, or name=value pairs that are
// separated by commas. It is stored as text, so that Values stays comparable.
type LabelSet string

// Set implements flag.Value.
func (s *LabelSet) Set(text string) error {
	*s = LabelSet(text)
	return nil
}

// String implements flag.Value.
func (s *LabelSet) String() string { return string(*s) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*LabelSet) Expected() string { return "a mapping" }

// AcceptsYAML implements settings.Structured.
func (*LabelSet) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (s LabelSet) MarshalYAML() (any, error) {
	lset, err := s.parse()
	return lset.Map(), err
}

func (s LabelSet) parse() (labels.Labels, error) {
	pairs := map[string]string{}
	if text := strings.TrimSpace(string(s)); strings.HasPrefix(text, "{") {
		if err := settings.Decode([]byte(text), &pairs); err != nil {
			return labels.EmptyLabels(), err
		}
	} else if text != "" {
		for pair := range strings.SplitSeq(text, ",") {
			name, value, ok := strings.Cut(pair, "=")
			if !ok {
				return labels.EmptyLabels(),
					errors.New(`label has no "=": use name=value pairs such as a=1,b=2, or a YAML mapping`)
			}
			pairs[strings.TrimSpace(name)] = value
		}
	}

	for name, value := range pairs {
		if !model.UTF8Validation.IsValidLabelName(name) || !model.LabelValue(value).IsValid() {
			return labels.EmptyLabels(), fmt.Errorf("invalid label %q=%q", name, value)
		}
	}
	return labels.FromMap(pairs), nil
}
