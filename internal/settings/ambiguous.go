package settings

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/compat"
)

// Ambiguous is a Structured limit whose text can have another meaning in Mimir.
type Ambiguous interface {
	Structured
	// CheckAmbiguous returns an error if the given value has two meanings. It ignores other mistakes.
	CheckAmbiguous(value *yaml.Node) error
}

// CheckAmbiguousLimits rejects the values in a mapping of limits that Mimir or Cortex would load with another
// meaning. The flags must hold the inherited limits. A quoted number is not ambiguous, because these systems
// reject it.
func CheckAmbiguousLimits(flags *flag.FlagSet, limits *yaml.Node, path string) error {
	var errs []error
	for key, value := range Pairs(limits) {
		limit, shared := compat.LookupLimit(key.Value)
		f := flags.Lookup("limits." + flagName(key.Value))
		if !shared || f == nil {
			continue
		}
		_, isList := f.Value.(Structured)
		ambiguous, hasCheck := f.Value.(Ambiguous)
		switch {
		case isList && IsNull(value) && f.Value.String() != "":
			errs = append(errs, fmt.Errorf("line %d: %s.%s has no value; write [] for an empty list, or remove the "+
				"key to use the default", key.Line, path, key.Value))
		case hasCheck:
			if err := ambiguous.CheckAmbiguous(value); err != nil {
				errs = append(errs, fmt.Errorf("line %d: %s.%s: %w", key.Line, path, key.Value, err))
			}
		case NeedsQuotes(key.Value, value):
			errs = append(errs, fmt.Errorf("line %d: %s.%s is %s, which %s; write %[4]q in quotes for %[6]s",
				key.Line, path, key.Value, limit.Conflict.Value, limit.Conflict.Theirs, limit.Conflict.Ours))
		}
	}
	return errors.Join(errs...)
}

// NeedsQuotes reports whether the value of a limit is a number with another meaning in Mimir or Cortex.
func NeedsQuotes(key string, value *yaml.Node) bool {
	limit, _ := compat.LookupLimit(key)
	number, isNumber := numberText(value)
	return isNumber && number == limit.Conflict.Value
}

// IsFromPreviousRelease reports whether a file can come from release 0.2.0, but not from Mimir or Cortex. Such a
// file must keep loading, so its ambiguous values cause only a warning. limits holds all mappings of limits in root.
func IsFromPreviousRelease(flags *flag.FlagSet, root *yaml.Node, limits ...*yaml.Node) bool {
	for key := range Pairs(root) {
		if key.Value == "defaults" || IsExtension(key.Value) {
			return false
		}
	}
	hasOwnLimit := func(n *yaml.Node) bool { return hasOwnSetting(flags, "limits", n) }
	isOwn := hasOwnSetting(flags, "", root) || slices.ContainsFunc(limits, hasOwnLimit)
	return isOwn && !slices.ContainsFunc(limits, hasSyntaxOfMimir)
}

// hasSyntaxOfMimir reports whether a mapping of limits has an entry that Mimir accepts, but release 0.2.0 rejects.
// An empty list does not count, because a printed configuration has all keys.
func hasSyntaxOfMimir(limits *yaml.Node) bool {
	hasRegex := func(entry *yaml.Node) bool { return Lookup(entry, "regex") != nil }
	rules, blocked := Lookup(limits, "metric_relabel_configs"), Lookup(limits, "blocked_queries")
	return rules != nil && len(rules.Content) > 0 || blocked != nil && slices.ContainsFunc(blocked.Content, hasRegex)
}

// hasOwnSetting reports whether a section has a valid key that Mimir and Cortex would reject. Pass "" as the
// section for a whole configuration file.
func hasOwnSetting(flags *flag.FlagSet, section string, node *yaml.Node) bool {
	for key, value := range Pairs(node) {
		path := strings.TrimPrefix(section+"."+key.Value, ".")
		if flags.Lookup(flagName(path)) != nil && compat.IsOwnSetting(path) || hasOwnSetting(flags, path, value) {
			return true
		}
	}
	return false
}
