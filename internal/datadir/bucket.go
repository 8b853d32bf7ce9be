package datadir

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/duramendb/duramen/internal/fsutil"
)

// bucketFileName is the file that records which bucket the data directory was used with.
const bucketFileName = "bucket.json"

// bucketFile is the JSON content of bucket.json.
type bucketFile struct {
	ID string `json:"id"`
}

// initBucketFile creates bucket.json if it is missing. This file records which bucket the data
// directory is used with, and initially records that none has been used yet. If a later start finds
// the bucket empty, that initial content shows that no data was lost.
func (d *Dir) initBucketFile() error {
	if _, err := os.Stat(filepath.Join(d.path, bucketFileName)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return d.write(bucketFileName, bucketFile{})
}

// BucketID returns the unique ID of the bucket that this data directory was last used with. The ID
// is stored in a local file, and is "" if no bucket has been recorded. The "lost" result is true if
// that file is missing or corrupt.
func (d *Dir) BucketID(log *slog.Logger) (id string, lost bool, _ error) {
	var b bucketFile
	err := fsutil.ReadJSON(filepath.Join(d.path, bucketFileName), &b)
	if errors.Is(err, fsutil.ErrCorrupt) {
		log.Warn(
			"local file that identifies the last used bucket is corrupt, assuming that the configured bucket is "+
				"the right one", "err", err)
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", false,
			fmt.Errorf("failed to read the local file that records which bucket this instance last used: %w", err)
	}
	return b.ID, err != nil, nil
}

// SetBucketID durably records the identity of the bucket that this directory is used with.
func (d *Dir) SetBucketID(id string) error { return d.write(bucketFileName, bucketFile{id}) }
