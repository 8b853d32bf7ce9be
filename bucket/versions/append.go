package versions

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrRetry means that the newest version lacks a write because of another writer. The caller must read
// the newest version, and apply its change again.
var ErrRetry = errkind.New(errkind.Unavailable, "another process wrote a version first")

// Write is a new version for Append.
type Write[T any] struct {
	// Number is one above the number of the version from which Data was derived.
	Number uint64
	Data   []byte

	// Is reports whether the stored version with this Number came from this write. It must compare a
	// random ID, because two writers can produce the same contents. If Is is nil, a put whose response
	// is lost returns an error.
	Is func(stored T) bool
	// Compare relates the newest version, which has a higher number, to this write. If Compare is nil,
	// Append does not list the versions, and does not detect a late writer. A log whose versions are
	// ever deleted needs it.
	Compare func(newest T) (Relation, error)
}

// Relation is the result of Write.Compare.
type Relation int

const (
	// Lacks means that the newest version does not have the change. It may still descend from the
	// write, because a later writer can have undone the change.
	Lacks Relation = iota
	// Includes means that the newest version has the change.
	Includes
	// Unrelated means that no version depends on the write, so Append deletes it.
	Unrelated
)

// Outcome classifies a call of Append. The values serve as label values of metrics.
type Outcome string

// Append returns no error for Success and Recovered, and ErrRetry for Conflict and Outdated.
const (
	Success   Outcome = "success"
	Recovered Outcome = "recovered" // the put took effect although it returned an error
	Conflict  Outcome = "conflict"  // another writer took the number, or a higher version lacks the change
	Outdated  Outcome = "outdated"  // the number had been used and deleted, so the write was deleted too
	Failed    Outcome = "failed"    // the write may or may not take effect
)

// Result describes a call of Append. It is also valid after an error.
type Result[T any] struct {
	Outcome Outcome
	// Other is the version of another writer that Append has read, or the zero value. It is either the
	// version that took the number, or the newest version if that includes the write.
	Other T
	// Versions is the listing after a successful write with Write.Compare. The caller passes it to Prune.
	Versions []Version
}

// Append stores a version. It returns nil only if the write took effect: the version is the newest, or
// the newest version includes it. After ErrRetry, the caller must repeat its change on the newest
// version. After any other error, the write may or may not take effect.
//
// A successful put alone proves nothing. A writer can pause until its number has been used and pruned,
// and its put then succeeds on an obsolete history. Without faults and other writers, Append therefore
// sends two requests: the put and a listing.
func (l Log[T]) Append(ctx context.Context, w Write[T]) (Result[T], error) {
	put, err := l.put(ctx, w)
	if err != nil || w.Compare == nil {
		return put, err
	}

	newest, list, err := l.Latest(ctx, func(newest Version) (none T, _ error) {
		if newest.Number <= w.Number {
			return none, nil
		}
		return l.Read(ctx, newest.Number)
	})
	relation := Includes
	if err == nil && Newest(list).Number > w.Number {
		relation, err = w.Compare(newest)
	}

	key := Key(l.Prefix, w.Number)
	switch {
	case err != nil:
		return Result[T]{Outcome: Failed}, fmt.Errorf("check whether %s took effect: %w", key, err)
	case relation == Includes:
		return Result[T]{put.Outcome, newest, list}, nil
	case relation == Unrelated || l.writtenLate(list, w.Number):
		// A failed deletion is harmless, because the version is never the newest.
		return Result[T]{Outcome: Outdated},
			errors.Join(fmt.Errorf("%w, so %s was discarded", ErrRetry, key), l.Bucket.Delete(ctx, key))
	}
	return Result[T]{Outcome: Conflict}, fmt.Errorf("%w: version %d lacks the change of %s",
		ErrRetry, Newest(list).Number, key)
}

// put creates the object of w. If the put returns an error, it reads the key to find out who wrote it.
func (l Log[T]) put(ctx context.Context, w Write[T]) (Result[T], error) {
	key := Key(l.Prefix, w.Number)
	putErr := l.Bucket.PutIfAbsent(ctx, key, w.Data)
	if putErr == nil {
		return Result[T]{Outcome: Success}, nil
	}

	if w.Is != nil {
		// Even ErrExists can refer to this write, if a proxy has repeated the request.
		switch stored, err := l.Read(ctx, w.Number); {
		case err == nil && w.Is(stored):
			return Result[T]{Outcome: Recovered}, nil
		case err == nil:
			return Result[T]{Outcome: Conflict, Other: stored}, fmt.Errorf("put %s: %w", key, ErrRetry)
		case !errors.Is(err, ErrAbsent):
			return Result[T]{Outcome: Failed},
				fmt.Errorf("check whether a failed put took effect: %w (put error: %w)", err, putErr)
		}
	}

	if errors.Is(putErr, bucket.ErrExists) || errors.Is(putErr, bucket.ErrConflict) {
		return Result[T]{Outcome: Conflict}, fmt.Errorf("put %s: %w: %w", key, ErrRetry, putErr)
	}
	return Result[T]{Outcome: Failed}, errkind.Transient(putErr) // The put may still arrive.
}

// writtenLate reports whether list proves that a version reuses a pruned number: it has at least Keep
// higher versions, and was written after the first of them. Without this proof, a deletion could remove a
// version that readers poll for, or that a later version needs.
func (l Log[T]) writtenLate(list []Version, number uint64) bool {
	i := slices.IndexFunc(list, func(v Version) bool { return v.Number == number })
	return i >= 0 && l.Keep > 0 && i+l.Keep < len(list) && list[i+1].Written.Before(list[i].Written)
}
