package settings

import (
	"errors"
	"flag"
	"fmt"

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
