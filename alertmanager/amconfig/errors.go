package amconfig

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/alertmanager/config"
	"go.yaml.in/yaml/v3"
)

var (
	errEnvelope    = errors.New("expected the string alertmanager_config and the optional map template_files")
	errEncoding    = errors.New("configuration is not valid UTF-8")
	errIncomplete  = errors.New("configuration has an empty section or list item, or conflicting settings")
	errUnsupported = errors.New("event_recorder is not supported")
	errLongMatcher = fmt.Errorf("matcher exceeds the limit of %d bytes", maxMatcherBytes)
)

var (
	// quotedValue matches the ways in which the libraries quote their input.
	quotedValue = regexp.MustCompile("(?s) (?:!\\S* )?`.*`| ?" + quotedString + `| '.{2,}'|\{.*\}`)
	unknownKey  = regexp.MustCompile(`(?s)field (.*) not found in type .*`)
	plainKey    = regexp.MustCompile(`^[a-zA-Z_-]{1,32}\d?$`)
	nameError   = regexp.MustCompile(`^(undefined )?(receiver|notification config name|(?:mute )?time interval) (".*")`)
	nextProblem = regexp.MustCompile(`\n  line \d+: `)
)

func atLine(node *yaml.Node, err error) error {
	return fmt.Errorf("line %d: %w", max(node.Line, 1), err)
}

// withoutValues returns the first problem in an error of a library, without the values that it quotes.
func withoutValues(err error) error {
	text := strings.TrimPrefix(strings.TrimPrefix(err.Error(), "parse YAML: "), "yaml: ")
	text = nextProblem.Split(strings.TrimPrefix(text, "unmarshal errors:\n  "), 2)[0]
	if match := unknownKey.FindStringSubmatch(text); match != nil {
		text = strings.TrimSuffix(text, match[0]) + "unknown field"
		if plainKey.MatchString(match[1]) { // Without a space after the colon, the value is part of the key.
			text += " " + match[1]
		}
	}
	if !strings.Contains(text, "did not find expected") && !strings.HasPrefix(text, "threading.") {
		text = quotedValue.ReplaceAllString(text, " <value>")
	}
	return errors.New(text)
}

// explain adds the line to an error of Alertmanager's parser, and removes possible secrets.
func explain(root *yaml.Node, err error) error {
	text := err.Error()
	if strings.HasPrefix(text, "yaml: ") {
		return withoutValues(err)
	}
	if match := nameError.FindStringSubmatch(text); match != nil {
		undefined, interval := match[1] != "", strings.HasSuffix(match[2], "interval")
		found := find(root, func(path, value string) bool {
			isUse := path == "route.receiver" || strings.HasSuffix(path, "_time_intervals")
			isName := path == "receivers.name" || strings.HasSuffix(path, "time_intervals.name")
			relevant := undefined && isUse || !undefined && isName
			return relevant && interval == strings.Contains(path, "time_intervals") && strconv.Quote(value) == match[3]
		})
		if len(found) > 0 {
			return atLine(found[len(found)-1], err)
		}
	}
	if strings.Contains(text, "root route") {
		return atLine(child(root, "route"), err)
	}

	search := errorSearch{text: text, global: new(config.DefaultGlobalConfig())}
	for field := range reflect.TypeFor[config.Config]().Fields() { // The section global is first.
		section := yamlName(field)
		switch node := search.locate(child(root, section), field.Type); {
		case node == nil:
		case section != "global" && section != "receivers":
			return atLine(node, err)
		default:
			// An invalid address or TLS version appears without quotes.
			text = strings.Replace(text, "address "+node.Value+":", "address:", 1)
			return atLine(node, withoutValues(errors.New(strings.TrimSuffix(text, ": "+node.Value))))
		}
	}
	return withoutValues(err)
}

// unmarshaler is implemented by Alertmanager's types that have defaults or a validation.
type unmarshaler interface {
	UnmarshalYAML(decode func(any) error) error
}

// decodeNothing makes an unmarshaler run only its defaults and its validation.
func decodeNothing(any) error { return nil }

// errorSearch finds the innermost node that reproduces an error when it is decoded alone.
type errorSearch struct {
	text   string
	global *config.GlobalConfig
}

func (s *errorSearch) locate(node *yaml.Node, t reflect.Type) *yaml.Node {
	if node = resolve(node); node.Kind == 0 {
		return nil
	}
	switch t.Kind() {
	case reflect.Pointer:
		return s.locate(node, t.Elem())
	case reflect.Slice:
		for _, value := range items(node) {
			if found := s.locate(value, t.Elem()); found != nil {
				return found
			}
		}
	case reflect.Struct:
		shallow := &yaml.Node{Kind: yaml.MappingNode, Line: node.Line}
		all := entries(node)
		slices.Reverse(all) // The last entry overrides merged entries.
		for field := range t.Fields() {
			name := yamlName(field)
			i := slices.IndexFunc(all, func(e entry) bool { return e.key.Value == name })
			if i < 0 {
				continue
			}
			if found := s.locate(all[i].value, field.Type); found != nil {
				return found
			}
			if name != "routes" && !strings.Contains(name, "match_re") && !strings.Contains(name, "matchers") {
				shallow.Content = append(shallow.Content, all[i].key, all[i].value)
			}
		}
		if t == reflect.TypeFor[config.Route]() { // This avoids compiling a pattern again for each ancestor.
			node = shallow
		}
	}

	if value, ok := reflect.TypeAssert[unmarshaler](reflect.New(t)); ok {
		if err := s.decode(node, value); err != nil && err.Error() == s.text {
			return node
		}
	}
	return nil
}

// decode also runs the checks that depend on the section global.
func (s *errorSearch) decode(node *yaml.Node, value unmarshaler) error {
	if err := node.Decode(value); err != nil {
		return err
	}
	whole := config.Config{Route: &config.Route{Receiver: "\x00"}, Receivers: []config.Receiver{{Name: "\x00"}}}
	switch value := value.(type) {
	case *config.GlobalConfig:
		s.global = value
	case *config.Receiver:
		whole.Receivers = append(whole.Receivers, *value)
	default:
		return nil
	}
	whole.Global = s.global
	return whole.UnmarshalYAML(decodeNothing)
}
