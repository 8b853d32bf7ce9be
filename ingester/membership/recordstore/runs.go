package recordstore

import (
	"context"
	"errors"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/ring/record"
)

// runsPrefix is followed by a storage ID and a version. An object contains a run ID. Old versions are
// kept, so that the delayed put of an earlier run always fails.
const runsPrefix = "~duramen/runs/"

const maxRunBytes = 64

// ReadRun returns the latest run ID of a disk, or "", and the version to pass to ReplaceRun.
func ReadRun(ctx context.Context, bkt bucket.Bucket, storageID string) (run string, version uint64, _ error) {
	prefix := runsPrefix + storageID + "/"
	list, err := versions.List(ctx, bkt, prefix)
	if version = versions.Newest(list).Number; err != nil || version == 0 {
		return "", 0, err
	}
	data, err := bucket.ReadConfirmed(ctx, bkt, versions.Key(prefix, version), maxRunBytes)
	return string(data), version, err
}

// ReplaceRun stores the run ID of a disk. It returns bucket.ErrExists if version is no longer the latest.
func ReplaceRun(ctx context.Context, bkt bucket.Bucket, storageID string, version uint64, run string) error {
	return bkt.PutIfAbsent(ctx, versions.Key(runsPrefix+storageID+"/", version+1), []byte(run))
}

// HasRun reports whether the bucket contains a run ID of a disk.
func HasRun(ctx context.Context, bkt bucket.Bucket, storageID string, run record.StoredRun) (bool, error) {
	data, err := bucket.ReadConfirmed(ctx, bkt, versions.Key(runsPrefix+storageID+"/", run.Version), maxRunBytes)
	if errors.Is(err, bucket.ErrNotFound) {
		return false, nil
	}
	return string(data) == run.ID, err
}
