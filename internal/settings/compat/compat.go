// Package compat maps the settings of Mimir and Cortex to those of Duramen. Its tables drive "duramenctl limits
// convert", the hints in configuration errors, and docs/reference/limits-mapping.md. LookupLimit, KeyHint and
// FlagHint are the entry points.
package compat

import (
	"slices"
	"strings"
	"sync"
)

//go:generate go test . -run TestReferenceIsFresh -update

// Status states what becomes of a key in Duramen.
type Status string

// The statuses of a key.
const (
	Kept        Status = "kept"
	Renamed     Status = "renamed"
	Unnecessary Status = "unnecessary"
	Unsupported Status = "unsupported"
)

// Key describes a key of Mimir or Cortex.
type Key struct {
	// Name has dots if the key is in the main configuration, outside of the limits section.
	Name   string
	Status Status
	// Target is the Duramen limit that a kept or renamed key determines.
	Target string
	// Note is the reason for the status, or a difference in meaning.
	Note string
	// Harmless lists the values with which an unsupported key needs no action, such as its default. "0" stands
	// for any empty, false or zero value. If Switch is set, the list applies to that nested key.
	Harmless []string
	Switch   string

	// Reviewed is true if the meaning was compared with that of the Duramen limit of the same name.
	Reviewed bool
	Conflict Conflict
}

// Conflict is a number that has another meaning in the Duramen limit of the same name.
type Conflict struct{ Value, Theirs, Ours string }

var limitsByName = sync.OnceValue(func() map[string]Key {
	byName := map[string]Key{}
	for _, k := range Limits() {
		byName[k.Name] = k
	}
	return byName
})

// LookupLimit returns the limit of Mimir or Cortex with the given name.
func LookupLimit(name string) (Key, bool) {
	k, ok := limitsByName()[name]
	return k, ok
}

// IsOwnSetting reports whether Mimir and Cortex are known to lack the Duramen setting with the given path.
func IsOwnSetting(path string) bool {
	switch section, key, _ := strings.Cut(path, "."); section {
	case "limits":
		_, shared := LookupLimit(key)
		return !shared
	case "target", "server", "tracing", "store_gateway":
		return false
	case "distributor", "ingester", "querier", "compactor", "ruler", "memberlist":
		return slices.ContainsFunc(mainSettings, func(s setting) bool { return s.target == path })
	default:
		return true
	}
}

// LookupRuntimeKey returns a top-level key of a runtime configuration, other than "overrides".
func LookupRuntimeKey(name string) (Key, bool) {
	keys := runtimeKeys()
	if i := slices.IndexFunc(keys, func(k Key) bool { return k.Name == name }); i >= 0 {
		return keys[i], true
	}
	return Key{}, false
}

// RuntimeKeyHint is like KeyHint for a top-level key of an overrides file.
func RuntimeKeyHint(name string) string {
	k, _ := LookupRuntimeKey(name)
	return k.hint("")
}

// KeyHint returns the text to append to the error for an unknown key in a section. It is "" unless Mimir or
// Cortex has the key.
func KeyHint(section, key string) string {
	if k, ok := LookupLimit(key); ok && section == "limits" {
		return k.hint(k.Target)
	}
	path := strings.TrimPrefix(section+"."+key, ".")
	for _, s := range mainSettings {
		if slices.Contains(strings.Fields(s.keys), path) {
			return s.hint(s.target)
		}
	}
	return ""
}

// FlagHint is like KeyHint for the name of a flag.
func FlagHint(name string) string {
	asFlag := func(path string) string { return "-" + strings.ReplaceAll(path, "_", "-") }
	for _, s := range mainSettings {
		if slices.Contains(strings.Fields(s.flags), name) {
			return s.hint(asFlag(s.target))
		}
	}
	for _, prefix := range []string{"blocks-storage.", "common.storage.", "ruler-storage.", "alertmanager-storage."} {
		if rest, ok := strings.CutPrefix(name, prefix); ok && slices.Contains(bucketFlags, rest) {
			return "; did you mean -bucket." + rest + "?"
		}
	}

	// Most flags of limits consist of a component and the key, or of the key alone.
	_, withoutComponent, _ := strings.Cut(name, ".")
	for _, candidate := range []string{limitFlags[name], name, withoutComponent} {
		k, ok := LookupLimit(strings.NewReplacer("-", "_", ".", "_").Replace(candidate))
		if ok {
			return k.hint(asFlag("limits." + k.Target))
		}
	}
	return ""
}

// hint returns the advice for the user of k. target is the spelling of k.Target.
func (k Key) hint(target string) string {
	switch {
	case k.Name == "":
		return ""
	case k.Status == Unnecessary:
		return "; remove it: " + k.Note
	case k.Status == Unsupported:
		return "; not supported: " + k.Note
	case k.Note != "":
		return "; use " + target + " instead (duramenctl limits convert translates the value)"
	default:
		return "; did you mean " + target + "?"
	}
}
