package settings

import (
	"strconv"
)

// AutoBool is a setting that is true, false, or auto: left to the rest of the settings.
type AutoBool string

// Auto is the value of an AutoBool that the operator has not set.
const Auto = "auto"

// Or returns what was set, and otherwise what is passed.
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

// MarshalYAML writes a switch as one.
func (b AutoBool) MarshalYAML() (any, error) {
	if b == Auto {
		return Auto, nil
	}
	return b == "true", nil
}

// IsBoolFlag lets the flag stand alone for true.
func (*AutoBool) IsBoolFlag() bool { return true }

// Expected says what Set takes.
func (*AutoBool) Expected() string { return "true, false or auto" }
