package settings

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"
)

// ExpandEnvFlag is the flag that enables environment variables in the configuration file.
const ExpandEnvFlag = "config.expand-env"

var (
	// reference matches $$, $NAME, ${NAME}, ${NAME:default}, and the start of a malformed reference.
	reference = regexp.MustCompile(`\$(?:\$|(\w+)|\{(\w+)(:[^{}]*)?\}|\{)`)
	// unexpanded matches the references that are unlikely to be literal text.
	unexpanded = regexp.MustCompile(`\$\{([A-Za-z_]\w*)[:}]`)
)

var (
	// freeTextKeys lists the keys in whose values ${name} can be literal text.
	freeTextKeys = []string{"pattern", "reason", "match", "only", "drop_series"}
	// templateKeys lists the keys of a relabeling rule in which ${name} can be a group of the rule's regex.
	templateKeys = []string{"replacement", "target_label"}
)

// Variables expands environment variables in the values of a parsed file. A variable therefore cannot change
// the structure of the file.
type Variables struct {
	// Enabled is the value of ExpandEnvFlag.
	Enabled bool
	// Environ has the format of os.Environ.
	Environ []string

	used    map[string]string
	visited map[*yaml.Node]bool
}

// NewVariables returns Variables that are enabled by flagValue, or by the environment variable of the flag.
func NewVariables(flagValue AutoBool, environ []string) (Variables, error) {
	fromEnv, err := strconv.ParseBool(cmp.Or(EnvValue(environ, ExpandEnvFlag), "false"))
	if err != nil {
		return Variables{}, fmt.Errorf("%s must be true or false", EnvName(ExpandEnvFlag))
	}
	return Variables{Enabled: flagValue.Or(fromEnv), Environ: environ}, nil
}

// Expand replaces the references in a tree from Parse. If v is not enabled, it rejects them instead.
func (v *Variables) Expand(n *yaml.Node) error {
	if !v.Enabled {
		return rejectReferences(n, "set -"+ExpandEnvFlag+" to use environment variables")
	}
	if v.used == nil {
		v.used, v.visited = map[string]string{}, map[*yaml.Node]bool{}
	}
	return v.expand(n, "")
}

// expand expands n, which can refer to the named groups of the given relabeling regex.
func (v *Variables) expand(n *yaml.Node, regex string) error {
	if n == nil || v.visited[n] {
		return nil
	}
	v.visited[n] = true
	if r := Lookup(n, "regex"); r != nil {
		regex = r.Value
	}
	var errs []error
	for _, child := range n.Content {
		errs = append(errs, v.expand(child, regex))
	}

	expanded := reference.ReplaceAllStringFunc(n.Value, func(text string) string {
		value, err := v.valueOf(text, regex)
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", n.Line, err))
		}
		return value
	})
	if expanded != n.Value && n.Style == 0 { // An unquoted value can become a number or a boolean.
		if tag := (&yaml.Node{Kind: yaml.ScalarNode, Value: expanded}).ShortTag(); tag != "!!null" || expanded == "" {
			n.Tag = tag
		}
	}
	n.Value = expanded
	return errors.Join(errs...)
}

// valueOf returns the replacement of one match of reference.
func (v *Variables) valueOf(text, regex string) (string, error) {
	parts := reference.FindStringSubmatch(text)
	name, fallback := parts[1]+parts[2], parts[3]
	switch {
	case text == "$$":
		return "$", nil
	case name == "":
		return "", errors.New("a variable must have the form ${NAME} or ${NAME:default}; write $$ for a literal $")
	case name[0] <= '9' || hasGroup(regex, name):
		return text, nil
	}

	value, isSet := lookupEnv(v.Environ, name)
	value = strings.TrimRight(value, "\r\n") // A value from a file often ends with a line break.
	v.used[name] = value
	switch {
	case value == "" && strings.HasPrefix(fallback, ":-"): // Mimir keeps the hyphen, and a shell removes it.
		return "", fmt.Errorf("a default must not start with a hyphen; write ${%s:default}, or set the variable", name)
	case value == "" && fallback != "":
		return fallback[1:], nil
	case isSet:
		return value, nil
	case parts[1] != "": // The name could be a part of a password.
		return "", errors.New("the environment variable after $ is not set; write $$ for a literal $")
	default:
		return "", fmt.Errorf("environment variable %s is not set; set it, or write ${%[1]s:default}", name)
	}
}

// Redact replaces the values of the expanded variables in an error with their names.
func (v *Variables) Redact(err error) error {
	if err == nil || len(v.used) == 0 {
		return err
	}
	names := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(v.used)) {
		// An error can quote a value, or one element of a list.
		for _, part := range append(strings.Split(v.used[name], ","), v.used[name]) {
			part = strings.TrimSpace(part)
			for range 3 {
				names[part] = name
				quoted := strconv.Quote(part)
				part = quoted[1 : len(quoted)-1]
			}
		}
	}
	delete(names, "")

	// A short value, such as 1, also occurs in unrelated words and in line numbers.
	const minDistinctive = 6
	var pairs []string
	longestFirst := func(a, b string) int { return cmp.Or(len(b)-len(a), cmp.Compare(a, b)) }
	for _, value := range slices.SortedFunc(maps.Keys(names), longestFirst) {
		name := "${" + names[value] + "}"
		// The YAML decoder shortens a value to 7 bytes.
		pairs = append(pairs, "`"+value[:min(len(value), 7)]+"...`", name, "`"+value+"`", name)
		if len(value) >= minDistinctive {
			pairs = append(pairs, value, name)
		} else {
			pairs = append(pairs, `"`+value+`"`, `"`+name+`"`, " "+value+";", " "+name+";")
		}
	}
	return errors.New(strings.NewReplacer(pairs...).Replace(err.Error()))
}

// RejectVariables returns an error if a file that is reloaded at runtime refers to an environment variable.
// As in Mimir, such files are not expanded.
func RejectVariables(root *yaml.Node) error {
	return rejectReferences(root, "-"+ExpandEnvFlag+" applies only to -"+ConfigFileFlag)
}

// rejectReferences skips the top-level extension keys. Their values are checked where an alias uses them.
func rejectReferences(root *yaml.Node, advice string) error {
	if root == nil || root.Kind != yaml.MappingNode {
		return rejectReferencesIn(root, "", advice)
	}
	rest := &yaml.Node{Kind: yaml.MappingNode}
	for key, value := range Pairs(root) {
		if !IsExtension(key.Value) {
			rest.Content = append(rest.Content, key, value)
		}
	}
	return rejectReferencesIn(rest, "", advice)
}

// rejectReferencesIn checks n, which can refer to the named groups of the given relabeling regex.
func rejectReferencesIn(n *yaml.Node, regex, advice string) error {
	if n == nil {
		return nil
	}
	for _, m := range unexpanded.FindAllStringSubmatch(n.Value, -1) {
		if hasGroup(regex, m[1]) {
			continue
		}
		if m[1] != strings.ToUpper(m[1]) && m[0] != n.Value { // The name could be a part of a password.
			m[1] = "..."
		}
		return fmt.Errorf("line %d: ${%.100s} is not expanded; %s", n.Line, m[1], advice)
	}
	for i, child := range n.Content {
		var key, childRegex string
		if n.Kind == yaml.MappingNode && i%2 == 1 {
			key = n.Content[i-1].Value
		}
		if slices.Contains(freeTextKeys, key) {
			continue
		}
		if slices.Contains(templateKeys, key) {
			childRegex = cmp.Or(Lookup(n, "regex"), &yaml.Node{}).Value
		}
		if err := rejectReferencesIn(child, childRegex, advice); err != nil {
			return err
		}
	}
	return nil
}

func hasGroup(regex, name string) bool { return strings.Contains(regex, "<"+name+">") }

func lookupEnv(environ []string, name string) (string, bool) {
	for _, variable := range environ {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value, true
		}
	}
	return "", false
}
