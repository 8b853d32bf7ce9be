package state

import (
	"iter"
	"time"
)

// record is a pointer to one of the record types.
type record interface {
	comparable
	Bytes() int64
	updated() time.Time
}

// stamp is the position of a record in the sequence of a Store's changes, and the record's size.
type stamp struct {
	sequence uint64
	bytes    int64
}

type row[R record] struct {
	stamp

	record R
}

// Table holds the records of one type. Only its Store changes it.
type Table[K comparable, R record] struct {
	rows  map[K]row[R]
	bytes int64
}

// Get returns a record, or nil.
func (t *Table[K, R]) Get(key K) R { return t.rows[key].record }

// Len returns the number of records.
func (t *Table[K, R]) Len() int { return len(t.rows) }

// Bytes returns the total size of the records.
func (t *Table[K, R]) Bytes() int64 { return t.bytes }

// All yields the records in no particular order.
func (t *Table[K, R]) All() iter.Seq2[K, R] {
	return func(yield func(K, R) bool) {
		for key, r := range t.rows {
			if !yield(key, r.record) {
				return
			}
		}
	}
}

// set stores a record under the next sequence number.
func (t *Table[K, R]) set(key K, r R, sequence *uint64) {
	if t.rows == nil {
		t.rows = map[K]row[R]{}
	}
	*sequence++
	size := r.Bytes()
	t.bytes += size - t.rows[key].bytes
	t.rows[key] = row[R]{stamp{*sequence, size}, r}
}

// setIfNewer stores r unless the table has the same or a newer version. It reports whether it stored r.
func (t *Table[K, R]) setIfNewer(key K, r R, sequence *uint64) bool {
	if own, ok := t.rows[key]; ok && !r.updated().After(own.record.updated()) {
		return false
	}
	t.set(key, r, sequence)
	return true
}

func (t *Table[K, R]) delete(key K) {
	t.bytes -= t.rows[key].bytes
	delete(t.rows, key)
	if len(t.rows) == 0 {
		t.rows = nil // A map does not shrink.
	}
}

// appendStamps appends the stamps that follow a sequence number.
func (t *Table[K, R]) appendStamps(stamps []stamp, after uint64) []stamp {
	for _, r := range t.rows {
		if r.sequence > after {
			stamps = append(stamps, r.stamp)
		}
	}
	return stamps
}

// between returns the records whose sequence numbers lie in (after, last].
func (t *Table[K, R]) between(after, last uint64) map[K]R {
	records := map[K]R{}
	for key, r := range t.rows {
		if r.sequence > after && r.sequence <= last {
			records[key] = r.record
		}
	}
	return records
}
