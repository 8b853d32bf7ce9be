package settings

import (
	"cmp"
	"errors"
	"flag"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/prometheus/prometheus/util/strutil"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/settings/compat"
)

const (
	helpHint = "; duramen -h lists all settings"
	// maxListedKeys is the size of the largest section whose keys an error lists.
	maxListedKeys = 8
)

// minSimilarity is the Jaro-Winkler similarity above which a known name is suggested for an unknown
// name.
const minSimilarity = .84

// DidYouMean suggests a correction for the misspelled name in the "wrong" argument. It returns ";
// did you mean x?", where x is the most similar element of names, or "" if none is similar enough.
// The comparison ignores case and treats "-" and "_" as equal.
func DidYouMean(wrong string, names []string) string {
	fold := func(s string) string { return strings.ToLower(strings.ReplaceAll(s, "-", "_")) }
	best, similarity := "", minSimilarity
	for _, name := range names {
		// Skip the leading words that both names share. Otherwise, all settings in the same
		// configuration section would be similar.
		a, b, from := fold(wrong), fold(name), 0
		for i := 0; i < min(len(a), len(b)) && a[i] == b[i]; i++ {
			if a[i] == '.' || a[i] == '_' {
				from = i + 1
			}
		}
		if l := strutil.NewJaroWinklerMatcher(a[from:]).Score(b[from:]); l > similarity {
			best, similarity = name, l
		}
	}

	if best == "" {
		return ""
	}
	return "; did you mean " + best + "?"
}

// maxSuggestions limits the names in a hint.
const maxSuggestions = 4

// Suggest returns a hint to append to the error for an unknown setting. The hint suggests the shortest
// names that contain the unknown name, or else a similar name. It is "" if no name is close.
func Suggest(wrong string, names []string) string {
	if plural := wrong + "s"; slices.Contains(names, plural) {
		return "; did you mean " + plural + "?"
	}
	words := func(name string) string {
		name = strings.ToLower(strings.TrimPrefix(name, envPrefix))
		return " " + strings.Join(strings.FieldsFunc(name, unicode.IsPunct), " ") + " "
	}
	longer := slices.DeleteFunc(slices.Clone(names),
		func(name string) bool { return !strings.Contains(words(name), words(wrong)) })
	if len(longer) == 0 {
		return DidYouMean(wrong, names)
	}
	slices.SortStableFunc(longer, func(a, b string) int { return len(a) - len(b) })
	return "; did you mean " + strings.Join(longer[:min(len(longer), maxSuggestions)], " or ") + "?"
}

// suggestKey returns the hint for an unknown key in a section that has the given keys.
func suggestKey(f *flag.FlagSet, section, key string, keys []string) string {
	if hint := compat.KeyHint(strings.ReplaceAll(section, "-", "_"), key); hint != "" {
		return hint
	}
	if strings.Contains(key, ".") && f.Lookup(strings.TrimPrefix(section+"."+flagName(key), ".")) != nil {
		return "; write each part of the name as a nested key"
	}
	var paths []string // of all settings and sections
	f.VisitAll(func(f *flag.Flag) {
		path := strings.ReplaceAll(f.Name, "-", "_")
		paths = append(paths, path, path[:max(0, strings.LastIndexByte(path, '.'))])
	})
	slices.Sort(paths)
	return cmp.Or(suggestOtherSection(key, slices.Compact(paths)), suggestOrList(key, keys), helpHint)
}

// suggestOtherSection suggests the names that differ from the wrong name only in their section.
func suggestOtherSection(wrong string, names []string) string {
	last := func(name string) string { return name[strings.LastIndexByte(name, '.')+1:] }
	found := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return last(name) != last(wrong) })
	if len(found) == 0 {
		return ""
	}
	return "; did you mean " + strings.Join(found[:min(len(found), maxSuggestions)], " or ") + "?"
}

func suggestOrList(wrong string, keys []string) string {
	hint := Suggest(wrong, keys)
	if hint == "" && len(keys) > 0 && len(keys) <= maxListedKeys {
		return "; valid keys: " + strings.Join(keys, ", ")
	}
	return hint
}

var unknownField = regexp.MustCompile(`^(line \d+: field (.*) not found) in type (.*)$`)

// suggestFields replaces the Go types in the decoder's errors about unknown keys with hints. into is the
// target of the decoder.
func suggestFields(err error, into any) error {
	var typeErr *yaml.TypeError
	if !errors.As(err, &typeErr) {
		return err
	}
	keys := map[string][]string{}
	collectKeys(reflect.TypeOf(into), keys)
	for i, message := range typeErr.Errors {
		if m := unknownField.FindStringSubmatch(message); m != nil {
			// Prometheus decodes a relabeling rule through a local type.
			typeName := strings.Replace(m[3], "relabel.plain", "relabel.Config", 1)
			typeErr.Errors[i] = m[1] + suggestOrList(m[2], keys[typeName])
		}
	}
	return err
}

// collectKeys records the YAML keys of each struct type that is reachable from t.
func collectKeys(t reflect.Type, keys map[string][]string) {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map:
		collectKeys(t.Elem(), keys)
	case kind == reflect.Struct && keys[t.String()] == nil:
		for _, field := range reflect.VisibleFields(t) {
			if key, _, _ := strings.Cut(field.Tag.Get("yaml"), ","); key != "" && key != "-" {
				keys[t.String()] = append(keys[t.String()], key)
				collectKeys(field.Type, keys)
			}
		}
	}
}
