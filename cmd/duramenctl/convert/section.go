package convert

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/compat"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// maxCount is the largest converted number. A float64 holds it exactly.
const maxCount = 1 << 53

// section holds the default limits, or the limits of one tenant. Its getters return the zero value for a missing
// key, and record an invalid value in err.
type section struct {
	path      string
	cortex    bool
	old       map[string]*yaml.Node // includes inherited keys
	converted map[string]any
	findings  map[string]finding
	err       error
}

func (s *section) has(key string) bool { return s.old[key] != nil }

func (s *section) unsupported(key, reason string) {
	if before := s.findings[key]; before.status == compat.Unsupported {
		reason = before.reason + "; " + reason
	}
	s.findings[key] = finding{compat.Unsupported, key, reason}
}

// explain replaces the reason for a key, if the key is set.
func (s *section) explain(key, reason string) {
	if f, ok := s.findings[key]; ok {
		s.findings[key] = finding{f.status, key, reason}
	}
}

func (s *section) invalid(key, expected string) {
	s.err = errors.Join(s.err, fmt.Errorf("line %d: %s.%s must be %s", s.old[key].Line, s.path, key, expected))
}

func get[T any](s *section, key, expected string) (value T) {
	if s.has(key) && s.old[key].Decode(&value) != nil {
		s.invalid(key, expected)
	}
	return value
}

func (s *section) text(key string) string { return get[string](s, key, "a string") }
func (s *section) isTrue(key string) bool { return get[bool](s, key, "true or false") }

// isFalse reports whether the key is set, and is false.
func (s *section) isFalse(key string) bool { return s.has(key) && !s.isTrue(key) }

func (s *section) number(key string) float64 {
	n := get[float64](s, key, "a number")
	if math.IsNaN(n) {
		s.invalid(key, "a number")
	}
	return n
}

// count returns an integer limit. The old systems treat a negative limit like 0.
func (s *section) count(key string) int64 { return int64(min(max(s.number(key), 0), maxCount)) }

func (s *section) duration(key string) time.Duration {
	if settings.IsNull(s.old[key]) {
		return 0
	}
	d, err := duration.Parse(s.old[key].Value)
	if err != nil || d < 0 {
		s.invalid(key, duration.Expected)
	}
	return d
}

// names returns a YAML list, or the parts of a comma-separated string.
func (s *section) names(key string) []string {
	if s.has(key) && s.old[key].Kind == yaml.ScalarNode {
		return strings.Fields(strings.ReplaceAll(s.text(key), ",", " "))
	}
	return get[[]string](s, key, "a list of names")
}

// normalize returns one spelling for equal numbers, booleans and durations.
func normalize(n *yaml.Node) string {
	var number float64
	var enabled bool
	d, durationErr := duration.Parse(n.Value)
	switch {
	case n.Kind != yaml.ScalarNode:
		return ""
	case n.Decode(&number) == nil && number < maxCount:
		return strconv.FormatFloat(number, 'f', -1, 64)
	case n.Decode(&enabled) == nil:
		return strconv.FormatBool(enabled)
	case durationErr == nil:
		return duration.Text(d)
	default:
		return n.Value
	}
}

// isZero reports whether n is missing, empty, false or 0, or is a mapping of such values.
func isZero(n *yaml.Node) bool {
	if n == nil {
		return true
	}
	for _, value := range settings.Pairs(n) {
		if !isZero(value) {
			return false
		}
	}
	hasItems := n.Kind == yaml.SequenceNode && len(n.Content) > 0
	return !hasItems && slices.Contains([]string{"", "0", "0s", "false"}, normalize(n))
}
