package receipt

import (
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/fsutil"
)

// sequenceInterval must fit twice into the hour for which an ingester keeps an uploaded block. The ingester
// then knows a receipt that was written after the upload before it deletes the block.
const sequenceInterval = 25 * time.Minute

// sequenceName is followed by the number of a receipt.
func sequenceName(owner string) string { return "sequence/" + owner + "/" }

// Sequence writes numbered receipts at regular intervals, and keeps the latest number on the local disk. A bucket
// with a lower number is an outdated copy. Only Number and IsOutdated may be called concurrently.
//
// The numbers belong to an owner, which is the ID of a cluster or of a single node's disk. A trial run with empty
// disks has another owner, so it cannot make a copy look current.
type Sequence struct {
	Bucket *identity.Guard
	// Path is the name of the local file.
	Path string

	owner   string
	checked time.Time
	number  atomic.Uint64
}

// position is the content of the local file.
type position struct {
	Bucket string `json:"bucket"`
	Owner  string `json:"owner"`
	Number uint64 `json:"number"`
}

// Advance compares and updates the numbers if that is due. Call it at least once per minute. If the bucket is an
// outdated copy, Advance calls report, and continues the sequence only if report succeeds.
func (s *Sequence) Advance(ctx context.Context, owner string, report func() error) error {
	if time.Since(s.checked) < sequenceInterval {
		return nil
	}
	s.owner = owner
	return s.advance(ctx, report, false)
}

// Finish writes a receipt at once. It does nothing unless Advance has succeeded before.
func (s *Sequence) Finish(ctx context.Context) error {
	if s.checked.IsZero() {
		return nil
	}
	return s.advance(ctx, func() error { return errors.New("the previous receipt is missing") }, true)
}

// Number returns the number of the latest receipt that this Sequence has found or written, or 0.
func (s *Sequence) Number() uint64 { return s.number.Load() }

// Reached reports whether the bucket has the owner's receipt with the given number, or a later one.
func Reached(ctx context.Context, bkt bucket.Bucket, owner string, number uint64) (bool, error) {
	// The receipt is deleted only after later ones exist, so the listing must come second.
	if exists, err := Exists(ctx, bkt, versions.Key(sequenceName(owner), number)); exists || err != nil {
		return exists, err
	}
	stored, err := versions.List(ctx, bkt, Prefix+sequenceName(owner))
	return len(stored) > 0 && stored[len(stored)-1].Number >= number, err
}

// IsOutdated reports whether the bucket is an outdated copy. It writes nothing.
func (s *Sequence) IsOutdated(ctx context.Context) (bool, error) {
	if err := s.Bucket.Verify(ctx); err != nil {
		return false, err
	}
	known, err := s.known()
	if err != nil || known.Number == 0 {
		return false, err
	}
	reached, err := Reached(ctx, s.Bucket, known.Owner, known.Number)
	return !reached && err == nil, err
}

// known returns the local position in the current bucket. An earlier request must have verified the bucket.
func (s *Sequence) known() (p position, err error) {
	err = fsutil.ReadJSON(s.Path, &p)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fsutil.ErrCorrupt) {
		return p, err
	}
	id, err := s.Bucket.State()
	if id != p.Bucket { // An operator has accepted a new bucket.
		p = position{Bucket: id}
	}
	return p, err
}

func (s *Sequence) advance(ctx context.Context, report func() error, force bool) error {
	stored, err := versions.List(ctx, s.Bucket, Prefix+sequenceName(s.owner))
	if err != nil {
		return err
	}
	known, err := s.known()
	if err != nil {
		return err
	}
	found := position{Bucket: known.Bucket, Owner: s.owner}
	if len(stored) > 0 {
		found.Number = stored[len(stored)-1].Number
	}

	unconfirmed := found.Number < known.Number || known.Number > 0 && known.Owner != s.owner
	if unconfirmed {
		reached, err := Reached(ctx, s.Bucket, known.Owner, known.Number) // The listing may be outdated.
		if err == nil && !reached {
			err = report()
		}
		if err != nil {
			return err
		}
	}
	// A start must not raise the number of a copy before the other ingesters have compared theirs.
	if force || unconfirmed || found.Number == 0 || found.Number == known.Number && !s.checked.IsZero() {
		found.Number = max(found.Number, known.Number) + 1
		if err := s.add(ctx, found.Number, stored); err != nil {
			return err
		}
	}

	if found.Number != known.Number {
		if err := fsutil.WriteJSON(s.Path, found); err != nil {
			return err
		}
	}
	s.checked = time.Now()
	s.number.Store(found.Number)
	return nil
}

// add writes a receipt, and deletes the stored receipts that were replaced long ago.
func (s *Sequence) add(ctx context.Context, number uint64, stored []versions.Version) error {
	var keys []string
	for i, v := range stored {
		if versions.Replaced(stored, i, 1) {
			keys = append(keys, versions.Key(Prefix+sequenceName(s.owner), v.Number))
		}
	}
	if err := Put(ctx, s.Bucket, versions.Key(sequenceName(s.owner), number)); err != nil || len(keys) == 0 {
		return err
	}
	return s.Bucket.Delete(ctx, keys...)
}
