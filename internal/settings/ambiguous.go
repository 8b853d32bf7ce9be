package settings

import (
	"errors"
	"flag"
	"fmt"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/compat"
)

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
		number, isNumber := numberText(value)
		switch {
		case isList && IsNull(value) && f.Value.String() != "":
			errs = append(errs, fmt.Errorf("line %d: %s.%s has no value; write [] for an empty list, or remove the "+
				"key to use the default", key.Line, path, key.Value))
		case isNumber && number == limit.Conflict.Value:
			errs = append(errs, fmt.Errorf("line %d: %s.%s is %s, which %s; write %[4]q in quotes for %[6]s",
				key.Line, path, key.Value, number, limit.Conflict.Theirs, limit.Conflict.Ours))
		}
	}
	return errors.Join(errs...)
}

// hasOwnLimit reports whether a mapping has a limit that Mimir and Cortex would reject, as the output of
// -config.print does.
func hasOwnLimit(limits *yaml.Node) bool {
	for key := range Pairs(limits) {
		if _, shared := compat.LookupLimit(key.Value); !shared {
			return true
		}
	}
	return false
}
