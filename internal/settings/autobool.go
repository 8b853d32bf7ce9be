package settings

import (
	"strconv"
)

// AutoBool is a flag value that is "true", "false" or "auto". With "auto", the value is derived
// from other settings.
type AutoBool string

// Auto is the AutoBool value that means "derive true or false from other settings". It applies if
// the operator has chosen neither.
const Auto = "auto"

// Or returns b as a bool if b is "true" or "false". If b is "auto", it returns its argument.
func (b AutoBool) Or(automatic bool) bool { return b == "true" || b != "false" && automatic }

// String implements flag.Value.
func (b AutoBool) String() string { return string(b) }

// Set implements flag.Value.
func (b *AutoBool) Set(s string) error {
	value, err := strconv.ParseBool(s)
	if err == nil {
		s = strconv.FormatBool(value)
	} else if s != Auto {
		return err
	}
	*b = AutoBool(s)
	return nil
}

// MarshalYAML encodes true and false as YAML booleans, and auto as a string.
func (b AutoBool) MarshalYAML() (any, error) {
	if b == Auto {
		return Auto, nil
	}
	return b == "true", nil
}

// IsBoolFlag reports that the flag may be given without a value, which means true.
func (*AutoBool) IsBoolFlag() bool { return true }

// Expected describes the accepted values, for error messages.
func (*AutoBool) Expected() string { return "true, false or auto" }
