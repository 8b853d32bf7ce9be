// Package recordstore keeps the membership record and the run IDs of ingesters in the bucket. Both are
// sequences of immutable versions, and a conditional put creates each version. Package ring/record defines
// the record, and package ingester/membership explains run IDs.
package recordstore

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/record"
)

// Prefix starts the key of each epoch. An object is JSON in gzip format, which provides a checksum.
const Prefix = "~duramen/ring/"

const (
	// maxRecordBytes limits the JSON of a record. It allows for more than 50,000 disks.
	maxRecordBytes = 16 << 20
	// minBackoff and maxBackoff bound the random delay after a conflict with another writer.
	minBackoff, maxBackoff = 20 * time.Millisecond, 5 * time.Second
)

var (
	// ErrDiverged means that the record in the bucket is no successor of the caller's record.
	ErrDiverged = errors.New("the bucket has another membership record than this ingester; check that all " +
		"ingesters use the same bucket, and see docs/operations/troubleshooting-cluster.md")
	// ErrUnchanged is returned by the callback of Update to skip the put.
	ErrUnchanged = errors.New("the membership record needs no change")
)

// Latest returns the newest record, or a record with epoch 0 if the bucket has none.
//
// known is the caller's newest record, or nil. If the bucket is behind, because it was copied or
// restored, Latest writes known back.
func Latest(ctx context.Context, bkt bucket.Bucket, known *record.Record) (*record.Record, error) {
	log := versionLog(bkt)
	latest, _, err := log.Latest(ctx, nil)
	if err != nil {
		return nil, fmt.Errorf("read the membership record: %w", err)
	}
	latest = cmp.Or(latest, &record.Record{})

	switch {
	case known == nil || known.Epoch == 0:
		return latest, nil
	case latest.Epoch > 0 && latest.Cluster != known.Cluster:
		return nil, ErrDiverged
	case latest.Epoch < known.Epoch:
		return known, write(ctx, bkt, known)
	}

	isKnown := func(stored *record.Record) bool { return reflect.DeepEqual(stored, known) }
	diverged := !isKnown(latest)
	if latest.Epoch > known.Epoch { // The known epoch is absent if another ingester has written a later epoch back.
		if diverged, err = log.Lost(ctx, known.Epoch, latest.Epoch, isKnown); err != nil {
			return nil, fmt.Errorf("read the membership record: %w", err)
		}
	}
	if diverged {
		return nil, ErrDiverged
	}
	return latest, nil
}

// Update stores the next epoch and returns it. It calls change with a copy of the latest record, and again
// after each conflict. If change returns ErrUnchanged, Update returns the latest record. After an error
// of the bucket, the epoch may or may not have been stored. See Latest for known.
//
// As an exception, Update always stores an epoch if HasUploads is false. That epoch has a lost range, unless
// change has set a new bucket.
func Update(
	ctx context.Context, bkt bucket.Bucket, known *record.Record, change func(next *record.Record) error,
) (*record.Record, error) {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		latest, err := Latest(ctx, bkt, known)
		if err != nil {
			return nil, err
		}
		complete, err := HasUploads(ctx, bkt, latest)
		if err != nil {
			return nil, err
		}
		next := latest.Next()
		if err := change(next); errors.Is(err, ErrUnchanged) && complete {
			return latest, nil
		} else if err != nil && !errors.Is(err, ErrUnchanged) {
			return nil, err
		}

		if err = writeNext(ctx, bkt, latest, next, complete); err == nil {
			return next, nil
		}
		lost := errors.Is(err, versions.ErrRetry) || errors.Is(err, bucket.ErrConflict) // A receipt can conflict too.
		if !lost || service.Wait(ctx, rand.N(backoff)) != nil {
			return nil, err
		}
	}
}

// versionLog returns the log of the epochs. It is never pruned, so a late writer always finds its number taken.
func versionLog(bkt bucket.Bucket) versions.Log[*record.Record] {
	return versions.Log[*record.Record]{
		Bucket: bkt, Prefix: Prefix, MaxBytes: maxRecordBytes,
		Decode: func(_ context.Context, epoch uint64, data []byte) (*record.Record, error) {
			rec, err := decode(bytes.NewReader(data))
			if err == nil && rec.Epoch != epoch {
				err = fmt.Errorf("the object contains epoch %d", rec.Epoch)
			}
			return rec, errkind.Wrap(errkind.Unavailable, err) // No repair exists, so callers can only retry.
		},
	}
}

func decode(body io.Reader) (*record.Record, error) {
	unzipped, err := gzip.NewReader(body)
	if err != nil {
		return nil, err
	}
	data, err := io.ReadAll(io.LimitReader(unzipped, maxRecordBytes))
	if err != nil {
		return nil, err
	}
	var rec record.Record
	if err := json.Unmarshal(data, &rec); err != nil {
		return nil, err
	}
	return &rec, rec.Validate()
}

func write(ctx context.Context, bkt bucket.Bucket, rec *record.Record) error {
	var data bytes.Buffer
	zipped := gzip.NewWriter(&data)
	err := errors.Join(rec.Validate(), json.NewEncoder(zipped).Encode(rec), zipped.Close())
	if err == nil {
		// A record has no write ID. Two writers can produce equal records, and only one of them may succeed.
		_, err = versionLog(bkt).Append(ctx, versions.Write[*record.Record]{Number: rec.Epoch, Data: data.Bytes()})
	}
	if err != nil {
		return fmt.Errorf("write the membership record: %w", err)
	}
	return nil
}
