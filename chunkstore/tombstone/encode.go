package tombstone

import (
	"encoding/json"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// Encode returns the deletions of s as text for another process, or "" if there are none. It omits the
// retention rules and the progress of the erasure.
func (s *Set) Encode() string {
	var list []manifest.Deletion
	for d := range s.Selectors() {
		if n := len(list); n == 0 || list[n-1].ID != d.ID {
			list = append(list, *d)
			list[n].Erased = nil
		}
	}
	if list == nil {
		return ""
	}
	text, _ := json.Marshal(list) // The type has only strings, integers and booleans.
	return string(text)
}

// Decode parses the result of Set.Encode.
func Decode(text string) (*Set, error) {
	if text == "" {
		return nil, nil
	}
	var list []manifest.Deletion
	if err := json.Unmarshal([]byte(text), &list); err != nil {
		return nil, errkind.New(errkind.Invalid, "decode series deletions: %w", err)
	}
	return New(list)
}
