package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/version"
)

// instance is the JSON content of instance.json. StorageID is generated once for each data
// directory, so the ring can distinguish an ingester with a replaced disk from one that only
// restarted.
type instance struct {
	StorageID string `json:"storage_id"`
	// InRing is nil before the ingester that uses this directory first joins, and after it has left. Earlier
	// levels store an object with fields here.
	InRing *struct{} `json:"place,omitempty"`
	// FormatLevel is the newest format level of the files in the directory, or 0 for level 1. The level
	// in the bucket does not protect these files, because a process can start during a bucket outage.
	FormatLevel int `json:"format_level,omitempty"`
	// InventoryRecords is the number of records in the ingester's inventory. It is stored here because it
	// cannot be removed without the StorageID.
	InventoryRecords int `json:"inventory_records,omitempty"`
}

// openInstance loads instance.json, which holds the unique ID of the data directory. It creates the
// file durably if it is missing.
//
// If the file is corrupt, the ID is recovered from the saved ring state. Without such state, as on
// a single node, a new ID is generated.
func (d *Dir) openInstance(log *slog.Logger) error {
	name, i := filepath.Join(d.path, instanceName), &d.instance
	err := fsutil.ReadJSON(name, i)
	switch {
	case i.FormatLevel > version.FormatLevel:
		return fmt.Errorf("data directory %s has format level %d, but this release of Duramen supports only level "+
			"%d; run a newer release", d.path, i.FormatLevel, version.FormatLevel)
	case err == nil && i.StorageID != "":
		return nil
	case errors.Is(err, os.ErrNotExist):
		if err := d.initBucketFile(); err != nil {
			return err
		}
	case err != nil && !errors.Is(err, fsutil.ErrCorrupt):
		return fmt.Errorf("failed to read the file that stores the data directory's unique ID: %w", err)
	default:
		*i = instance{}
		_ = fsutil.ReadJSON(filepath.Join(d.RingDir(), "identity.json"), i) // It may also be corrupt or missing.
		log.Warn("file that stores the ID of this data directory is corrupt, rewriting it", "file", name,
			"err", err, "storage", i.StorageID)
	}

	i.StorageID = cmp.Or(i.StorageID, ulid.Make().String())
	return d.write(instanceName, i)
}

// StorageID returns the unique ID that the directory received when it was created.
func (d *Dir) StorageID() string { return d.current().StorageID }

func (d *Dir) current() instance {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.instance
}

// update durably changes instance.json. After an error, the state in memory is unchanged.
func (d *Dir) update(subject string, change func(*instance)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := d.instance
	if change(&next); next == d.instance {
		return nil
	}
	if err := d.write(instanceName, next); err != nil {
		return fmt.Errorf("save %s: %w", subject, err)
	}
	d.instance = next
	return nil
}

// InventoryRecords implements ingester.InventoryCounter.
func (d *Dir) InventoryRecords() int { return d.current().InventoryRecords }

// LacksInventoryRecords reports whether records were removed from InventoryDir. Call it before the ingester starts,
// because the ingester corrects the count.
func (d *Dir) LacksInventoryRecords() bool {
	records, _ := fs.Glob(os.DirFS(d.InventoryDir()), "*.json") // The pattern is valid.
	return len(records) < d.InventoryRecords()
}

// AddInventoryRecords implements ingester.InventoryCounter.
func (d *Dir) AddInventoryRecords(delta int) error {
	return d.update("the number of inventory records", func(i *instance) { i.InventoryRecords += delta })
}

// FormatLevel returns the newest format level that files in the directory may have.
func (d *Dir) FormatLevel() int { return d.current().FormatLevel }

// RaiseFormatLevel makes the releases of lower levels reject the directory. It must precede the first
// write in a new format.
func (d *Dir) RaiseFormatLevel(level int) error {
	return d.update("the format level of the data directory",
		func(i *instance) { i.FormatLevel = max(i.FormatLevel, level) })
}
