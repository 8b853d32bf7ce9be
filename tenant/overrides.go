package tenant

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/compat"
)

// Overrides holds the complete limits that result from an overrides file.
type Overrides struct {
	// Defaults applies to the tenants that the file does not list.
	Defaults Values
	Tenants  map[string]Values
	// Warnings describes the valid entries that are likely to be mistakes.
	Warnings []error
}

// ParseOverrides parses and validates an overrides file. A tenant's limits override the file's section
// "defaults", which overrides base. The error has one line for each mistake, in the order of the file.
func ParseOverrides(data []byte, base Values) (Overrides, error) {
	root, err := settings.Parse(data)
	if err != nil {
		return Overrides{}, err
	}
	if err := settings.RejectVariables(root); err != nil {
		return Overrides{}, err
	}

	var v Values
	flags := flag.NewFlagSet("limits", flag.ContinueOnError)
	v.RegisterFlags(flags)
	var warnings []error
	apply := func(node *yaml.Node, path, id string) error {
		ambiguous := settings.CheckAmbiguousLimits(flags, node, path)
		if err := errors.Join(ambiguous, settings.Apply(flags, "limits", node, path)); err != nil || node == nil {
			return err
		}
		if err := errors.Join(v.Validate(), checkSystemOverride(id, &v)); err != nil {
			prefix := fmt.Sprintf("line %d: %s: ", node.Line, path)
			// Indented lines continue an error of the YAML decoder.
			return errors.New(prefix + strings.NewReplacer("\n  ", " ", "\n", "\n"+prefix).Replace(err.Error()))
		}
		return nil
	}

	v = base
	if err := apply(settings.Lookup(root, "defaults"), "defaults", ""); err != nil {
		return Overrides{}, err
	}
	result := Overrides{Defaults: v, Tenants: map[string]Values{}}
	errs := []error{checkTopLevel(root)}
	for key, node := range settings.Pairs(settings.Lookup(root, "overrides")) {
		id := key.Value
		if err := ValidateOverrideID(id); err != nil {
			errs = append(errs, fmt.Errorf("line %d: overrides.%s: %w", key.Line, id, err))
			continue
		}
		if id == "defaults" {
			warnings = append(warnings, fmt.Errorf("line %d: overrides.defaults is a tenant; to set the limits of "+
				"all tenants, move it to the top level", key.Line))
		}
		v = defaultsOf(id, result.Defaults)
		errs = append(errs, apply(node, "overrides."+id, id))
		result.Tenants[id] = v
	}
	result.Warnings = warnings
	return result, errors.Join(errs...)
}

// ValidateOverrideID returns an error if an overrides file cannot list a tenant with this ID.
func ValidateOverrideID(id string) error {
	if strings.HasSuffix(id, "*") { // Other settings accept such a prefix, so it is a likely mistake.
		return errors.New("prefixes are not supported; list each tenant by its exact ID")
	}
	return ValidateID(id)
}

// checkTopLevel returns an error for the first invalid top-level key of an overrides file.
func checkTopLevel(root *yaml.Node) error {
	for key := range settings.Pairs(root) {
		if key.Value == "defaults" || key.Value == "overrides" || settings.IsExtension(key.Value) {
			continue
		}
		return fmt.Errorf("line %d: field %s not found%s", key.Line, key.Value, cmp.Or(
			compat.RuntimeKeyHint(key.Value), settings.DidYouMean(key.Value, []string{"defaults", "overrides"}),
			`; list tenants under the top-level key "overrides:", shared limits under "defaults:", and anchors `+
				`under a key that starts with "x-"`))
	}
	return cmp.Or(settings.CheckMapping(root, "the file"),
		settings.CheckMapping(settings.Lookup(root, "overrides"), "overrides"))
}
