// Package secret provides types for confidential settings, such as keys, passwords and headers with
// tokens. Text masks its whole value in logs and in a printed configuration. URLs shows only the
// scheme and host of each URL. The package does not encrypt anything.
package secret

import (
	"fmt"
	"io"
)

// Masked is the placeholder that is printed instead of a non-empty secret.
const Masked = "<secret>"

// Text is a secret string that is masked whenever it is logged, printed or marshaled. Convert it to
// string to get the real value.
type Text string

// String implements fmt.Stringer and, with Set, flag.Value.
func (s Text) String() string {
	if s == "" {
		return ""
	}
	return Masked
}

// Format implements fmt.Formatter, so that no formatting verb reveals the secret.
func (s Text) Format(f fmt.State, verb rune) { format(s.String(), f, verb) }

func format(shown string, f fmt.State, verb rune) {
	if verb == 'q' || verb == 'v' && f.Flag('#') {
		_, _ = fmt.Fprintf(f, "%q", shown) // fmt.State buffers the output, so the write cannot fail
		return
	}
	_, _ = io.WriteString(f, shown)
}

// MarshalText implements encoding.TextMarshaler, so that the secret is masked in JSON, YAML and
// logs.
func (s Text) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// Set implements flag.Value.
func (s *Text) Set(value string) error {
	*s = Text(value)
	return nil
}
