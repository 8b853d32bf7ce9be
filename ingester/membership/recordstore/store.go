// Package recordstore keeps the membership record and the run IDs of ingesters in the bucket. Both are
// sequences of immutable versions, and a conditional put creates each version. Package ring/record defines
// the record, and package ingester/membership explains run IDs.
package recordstore

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/versions"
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
	epoch, err := newestVersion(ctx, bkt, Prefix)
	if err != nil {
		return nil, err
	}
	latest := &record.Record{}
	if epoch > 0 {
		if latest, err = read(ctx, bkt, epoch); err != nil {
			return nil, err
		}
	}

	switch {
	case known == nil || known.Epoch == 0:
		return latest, nil
	case epoch > 0 && latest.Cluster != known.Cluster:
		return nil, ErrDiverged
	case epoch < known.Epoch:
		return known, write(ctx, bkt, known)
	}
	same := latest
	if epoch > known.Epoch {
		same, err = read(ctx, bkt, known.Epoch)
	}
	switch {
	case errors.Is(err, bucket.ErrNotFound): // Another ingester has written a later epoch back.
	case err != nil:
		return nil, err
	case !reflect.DeepEqual(same, known):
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
		lost := errors.Is(err, bucket.ErrExists) || errors.Is(err, bucket.ErrConflict)
		if !lost || service.Wait(ctx, rand.N(backoff)) != nil {
			return nil, err
		}
	}
}

func newestVersion(ctx context.Context, bkt bucket.Bucket, prefix string) (uint64, error) {
	list, err := versions.List(ctx, bkt, prefix)
	if err != nil || len(list) == 0 {
		return 0, err
	}
	return list[len(list)-1].Number, nil
}

func read(ctx context.Context, bkt bucket.Bucket, epoch uint64) (*record.Record, error) {
	key := versions.Key(Prefix, epoch)
	body, err := bkt.Get(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("read the membership record: %w", errkind.Transient(err))
	}
	defer body.Close()
	rec, err := decode(body)
	if err == nil && rec.Epoch != epoch {
		err = fmt.Errorf("the object contains epoch %d", rec.Epoch)
	}
	if err != nil {
		return nil, errkind.New(errkind.Unavailable, "read the membership record %s: %w", key, err)
	}
	return rec, nil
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
		err = errkind.Transient(bkt.PutIfAbsent(ctx, versions.Key(Prefix, rec.Epoch), data.Bytes()))
	}
	if err != nil {
		return fmt.Errorf("write the membership record: %w", err)
	}
	return nil
}
