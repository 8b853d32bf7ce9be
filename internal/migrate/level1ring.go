package migrate

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/duramendb/duramen/internal/fsutil"
)

// Format level 1 has no membership record. These files in ringDir hold its ring.
const (
	ringDir         = "ring"
	level1Table     = "members.json"
	level1Identity  = "member.json"
	level1Heartbeat = "heartbeat.json"
)

// Level1Ring is the ring of format level 1, as one of its ingesters has saved it.
type Level1Ring struct {
	Self Level1Ingester
	// Others lists the other ingesters that may hold samples.
	Others []Level1Ingester
	Factor int
	Floor  int64
	// Damaged is true if the disk of Self has a known loss.
	Damaged bool
}

// Level1Ingester is the position of one disk in a Level1Ring.
type Level1Ingester struct {
	ID        string `json:"id"`
	StorageID string `json:"storage_id"`
	Zone      string `json:"zone"`
	Ordinal   int    `json:"ordinal"`
}

type level1Entry struct {
	Level1Ingester

	Roles      []string `json:"roles"`
	State      string   `json:"state"`
	Fresh      bool     `json:"fresh"`
	Factor     int      `json:"replication_factor"`
	Floor      int64    `json:"floor"`
	LostBefore int64    `json:"lost_before"`
	SoftLoss   bool     `json:"lost_moment"`
	Forgotten  struct {
		Floor int64 `json:"floor"`
	} `json:"forgotten"`
}

// ReadLevel1Ring returns nil unless a data directory has a readable ring of level 1, which the ingester with the
// given storage ID has joined.
func ReadLevel1Ring(dataDir, storageID string) (*Level1Ring, error) {
	var file struct{ Entries []level1Entry }
	err := fsutil.ReadJSON(filepath.Join(dataDir, ringDir, level1Table), &file)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fsutil.ErrCorrupt) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the ring of release 0.1.0: %w", err)
	}

	var r Level1Ring
	for _, e := range file.Entries {
		r.Floor = max(r.Floor, e.Floor, e.Forgotten.Floor)
		switch {
		case !slices.Contains(e.Roles, "ingester") || e.Fresh || e.Ordinal < 0:
		case e.StorageID == storageID:
			r.Self, r.Factor, r.Damaged = e.Level1Ingester, e.Factor, e.LostBefore > 0 && !e.SoftLoss
		case e.State != "LEFT":
			r.Others = append(r.Others, e.Level1Ingester)
		}
	}
	if r.Self.StorageID == "" {
		return nil, nil
	}
	return &r, nil
}

// HasLevel1Ring reports whether RemoveLevel1Ring has yet to be called for a data directory of level 1.
func HasLevel1Ring(dataDir string) bool {
	return fsutil.Exists(filepath.Join(dataDir, ringDir, level1Table))
}

// RemoveLevel1Ring ends the migration of a data directory. Its disk must be in the membership record.
func RemoveLevel1Ring(dataDir string) (err error) {
	for _, name := range []string{level1Table, level1Identity, level1Heartbeat} {
		err = errors.Join(err, fsutil.Remove(filepath.Join(dataDir, ringDir, name)))
	}
	return err
}
