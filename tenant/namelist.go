package tenant

import (
	"fmt"
	"strings"

	"github.com/duramendb/duramen/internal/settings"
)

// NameList is a setting that holds a list of names. It accepts a YAML list, or entries that are
// separated by commas. It is stored as text, so that Values stays comparable.
type NameList string

// Set implements flag.Value.
func (l *NameList) Set(text string) error {
	*l = NameList(text)
	return nil
}

// String implements flag.Value.
func (l *NameList) String() string { return string(*l) }

// Expected describes the accepted syntax, for error messages and the configuration reference.
func (*NameList) Expected() string { return "a list" }

// AcceptsYAML implements settings.Structured.
func (*NameList) AcceptsYAML() {}

// MarshalYAML implements yaml.Marshaler.
func (l NameList) MarshalYAML() (any, error) {
	names, err := l.parse()
	return append([]string{}, names...), err
}

func (l NameList) parse() (names []string, _ error) {
	text := strings.TrimSpace(string(l))
	if !strings.HasPrefix(text, "[") {
		names = strings.Fields(strings.ReplaceAll(text, ",", " "))
	} else if err := settings.Decode([]byte(text), &names); err != nil {
		return nil, fmt.Errorf("cannot be parsed: %w", err)
	}
	return names, nil
}
