package ring

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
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

// Entry is the ring's record of one instance. It holds either the state that the instance last
// gossiped about itself, or a tombstone if the instance was removed from the ring.
type Entry struct {
	// Member is the announcement. If Forgotten is set, only Member.ID is filled in.
	Member Member
	// Forgotten is the tombstone if the member was removed from the ring, and nil otherwise.
	Forgotten *Tombstone
	// raw is the JSON encoding in which the entry was received. Forwarding it unchanged preserves
	// fields that only a newer version knows. It is nil for an entry created by this process.
	raw []byte
}

// Tombstone records that a member was forgotten, that is, removed from the ring because it stayed
// unreachable. If the member returns later, it announces a newer entry, which supersedes the
// tombstone.
type Tombstone struct {
	ID string `json:"-"`
	// Epoch and Counter identify the last announcement that the tombstone supersedes. A partitioned
	// process therefore cannot remove a member that has announced itself again since. A Counter of
	// 0 covers the whole epoch.
	Epoch   uint64 `json:"epoch"`
	Counter uint64 `json:"counter,omitempty"`
	// At is the creation time in Unix milliseconds, by the clock of the process that wrote the
	// tombstone.
	At int64 `json:"at"`
	// Zone is the zone of the removed member. Floor is the timestamp before which queries must read
	// the member's samples from the bucket.
	Zone  string `json:"zone,omitempty"`
	Floor int64  `json:"floor,omitempty"`
	// LeasedUntil is the last known Member.LeasedUntil of the removed member.
	LeasedUntil int64 `json:"leased_until,omitempty"`
	// LossAccepted is true if an operator accepted the loss of the samples that only this member
	// held. If the member returns, it no longer reports a hard loss.
	LossAccepted bool `json:"loss_accepted,omitempty"`
	// LostBefore is like Member.LostBefore, for the soft loss that a forced removal leaves in the zone.
	// Another zone may hold the only replica of a sample, so a query must not skip that zone silently.
	LostBefore int64 `json:"lost_before,omitempty"`
}

// MemberEntry wraps m in an Entry, the form in which a member is gossiped and stored in the ring.
func MemberEntry(m Member) Entry { return Entry{Member: m} }

// ForgetEntry returns a ring entry that holds the tombstone t. Merging this entry into a ring
// removes the member with the ID t.ID.
func ForgetEntry(t Tombstone) Entry { return Entry{Member: Member{ID: t.ID}, Forgotten: &t} }

// ID returns the instance ID of the ring member that e describes.
func (e *Entry) ID() string { return e.Member.ID }

// Epoch returns the epoch of the entry. An instance increases its epoch with each start, so an
// entry with a higher epoch supersedes the earlier entries of that instance.
func (e *Entry) Epoch() uint64 {
	if e.Forgotten != nil {
		return e.Forgotten.Epoch
	}
	return e.Member.Epoch
}

// LostBefore returns the end of the loss that the entry records, in Unix milliseconds, or 0.
func (e *Entry) LostBefore() int64 {
	if e.Forgotten != nil {
		return e.Forgotten.LostBefore
	}
	return e.Member.LostBefore
}

// wireEntry is the JSON form of an Entry. It has the fields of Member and an optional "forgotten"
// field.
type wireEntry struct {
	Member

	Forgotten *Tombstone `json:"forgotten,omitempty"`
}

// MarshalJSON implements json.Marshaler. It returns the original bytes of an entry that was
// received from another process.
func (e Entry) MarshalJSON() ([]byte, error) {
	if e.raw != nil {
		return e.raw, nil
	}
	return json.Marshal(wireEntry{Member: e.Member, Forgotten: e.Forgotten})
}

// UnmarshalJSON implements json.Unmarshaler. It keeps a copy of data. It returns an error if the
// entry is too large or has an invalid ID, ordinal or epoch.
func (e *Entry) UnmarshalJSON(data []byte) error {
	if len(data) > maxEntryBytes {
		return fmt.Errorf("decode ring entry: size of %d bytes exceeds the limit of %d bytes", len(data), maxEntryBytes)
	}

	w := wireEntry{Member: Member{Ordinal: NoOrdinal}}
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
	if w.Epoch > maxEpoch || w.Forgotten != nil && w.Forgotten.Epoch > maxEpoch {
		return fmt.Errorf("invalid ring entry of %q: epoch (a number that increases with each restart) must "+
			"be at most %d", w.ID, maxEpoch)
	}

	var compact bytes.Buffer
	if err := json.Compact(&compact, data); err != nil {
		return fmt.Errorf("decode ring entry: %w", err)
	}

	*e = Entry{Member: w.Member, raw: compact.Bytes()}
	if w.Forgotten != nil {
		w.Forgotten.ID = w.ID
		e.Member, e.Forgotten = Member{ID: w.ID}, w.Forgotten
	}
	return nil
}

func validateID(id string) error {
	if id == "" || len(id) > maxIDBytes || !utf8.ValidString(id) || strings.ContainsFunc(id, unicode.IsControl) {
		return fmt.Errorf("invalid ring entry: instance ID must be 1 to %d bytes of UTF-8 without control "+
			"characters, got %.300q", maxIDBytes, id)
	}
	return nil
}

// counter returns the sequence number that orders the ring entries of an instance between two
// restarts. A higher number is newer.
func (e *Entry) counter() uint64 {
	switch {
	case e.Forgotten == nil:
		return e.Member.Counter
	case e.Forgotten.Counter == 0:
		// A tombstone without a number takes precedence over the other entries of the same run.
		return math.MaxUint64
	default:
		return e.Forgotten.Counter
	}
}

// Newer reports whether a is more recent than b. Both must be ring entries of the same instance.
//
// The entry with the higher epoch (which increases with each restart) is newer. Within an epoch,
// the entry with the higher update counter is newer. Ties are broken deterministically, so that all
// ring members choose the same entry.
func Newer(a, b *Entry) bool {
	if a.Epoch() != b.Epoch() {
		return a.Epoch() > b.Epoch()
	}
	if a.counter() != b.counter() {
		return a.counter() > b.counter()
	}
	// At the same epoch and counter, a tombstone supersedes a live entry.
	if (a.Forgotten != nil) != (b.Forgotten != nil) {
		return a.Forgotten != nil
	}
	if a.Forgotten != nil && a.Forgotten.At != b.Forgotten.At {
		return a.Forgotten.At > b.Forgotten.At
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
