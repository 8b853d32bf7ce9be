package ring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits on ring entries received from other processes. A typical entry has about 400 bytes.
const (
	maxEntryBytes = 64 << 10
	maxIDBytes    = 255
	// maxEpoch is the highest accepted value of Member.Epoch, the number that increases with each
	// start of an instance. It is far below the maximum of uint64, so a member can always supersede
	// a forged entry with a higher epoch.
	maxEpoch = 1 << 53
)

// Entry is the state that an instance last gossiped about itself.
type Entry struct {
	Member Member
	// raw is the JSON encoding in which the entry was received. Forwarding it unchanged preserves
	// fields that only a newer version knows. It is nil for an entry created by this process.
	raw []byte
}

// MemberEntry wraps m in an Entry, the form in which a member is gossiped and stored in the ring.
func MemberEntry(m Member) Entry { return Entry{Member: m} }

// ID returns the instance ID of the ring member that e describes.
func (e *Entry) ID() string { return e.Member.ID }

// MarshalJSON implements json.Marshaler. It returns the original bytes of an entry that was
// received from another process.
func (e Entry) MarshalJSON() ([]byte, error) {
	if e.raw != nil {
		return e.raw, nil
	}
	return json.Marshal(e.Member)
}

// UnmarshalJSON implements json.Unmarshaler. It keeps a copy of data. It returns an error if the
// entry is too large or has an invalid ID, ordinal or epoch.
func (e *Entry) UnmarshalJSON(data []byte) error {
	if len(data) > maxEntryBytes {
		return fmt.Errorf("decode ring entry: size of %d bytes exceeds the limit of %d bytes", len(data), maxEntryBytes)
	}

	w := Member{Ordinal: NoOrdinal}
	if err := json.Unmarshal(data, &w); err != nil {
		return fmt.Errorf("decode ring entry: %w", err)
	}

	if err := validateID(w.ID); err != nil {
		return err
	}
	if w.Ordinal < NoOrdinal || w.Ordinal > MaxOrdinal {
		return fmt.Errorf("invalid ring entry of %q: ordinal %d must be between %d and %d (the ordinal is the "+
			"ingester's number in its zone)", w.ID, w.Ordinal, NoOrdinal, MaxOrdinal)
	}
	if w.Epoch > maxEpoch {
		return fmt.Errorf("invalid ring entry of %q: epoch (a number that increases with each restart) must "+
			"be at most %d", w.ID, maxEpoch)
	}

	var compact bytes.Buffer
	if err := json.Compact(&compact, data); err != nil {
		return fmt.Errorf("decode ring entry: %w", err)
	}

	*e = Entry{Member: w, raw: compact.Bytes()}
	return nil
}

func validateID(id string) error {
	if id == "" || len(id) > maxIDBytes || !utf8.ValidString(id) || strings.ContainsFunc(id, unicode.IsControl) {
		return fmt.Errorf("invalid ring entry: instance ID must be 1 to %d bytes of UTF-8 without control "+
			"characters, got %.300q", maxIDBytes, id)
	}
	return nil
}

// Newer reports whether a is more recent than b. Both must be ring entries of the same instance.
//
// The entry with the higher epoch (which increases with each restart) is newer. Within an epoch,
// the entry with the higher update counter is newer. Ties are broken deterministically, so that all
// ring members choose the same entry.
func Newer(a, b *Entry) bool {
	if a.Member.Epoch != b.Member.Epoch {
		return a.Member.Epoch > b.Member.Epoch
	}
	if a.Member.Counter != b.Member.Counter {
		return a.Member.Counter > b.Member.Counter
	}
	// A remaining tie can only come from two processes that wrote an entry for the same instance ID.
	return bytes.Compare(a.bytes(), b.bytes()) > 0
}

// bytes returns the JSON encoding of the entry. Encoding cannot fail for the field types of an
// entry.
func (e *Entry) bytes() []byte {
	data, _ := e.MarshalJSON()
	return data
}
