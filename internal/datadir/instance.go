package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/internal/fsutil"
)

// instance identifies the data directory. It is created once with the directory, so that a replaced disk differs from one that
// returned.
type instance struct {
	StorageID string `json:"storage_id"`
	// ZoneOrdinal is where in a cluster an ingester with this directory takes part; nil before it did, and after it left.
	ZoneOrdinal *ZoneOrdinal `json:"place,omitempty"`
}

// openInstance reads the file, or creates it durably. In place of one that is damaged a member of a cluster has its identity in
// the file of the ring; for a node that is alone a new one is as good, and where it took part it notes anew.
func (d *Dir) openInstance(log *slog.Logger) error {
	name, i := filepath.Join(d.path, instanceName), &d.instance
	err := fsutil.ReadJSON(name, i)
	switch {
	case err == nil && i.StorageID != "":
		return nil
	case errors.Is(err, os.ErrNotExist):
		if err := d.initBucketFile(); err != nil {
			return err
		}
	case err != nil && !errors.Is(err, fsutil.ErrDamaged):
		return fmt.Errorf("who this node is: %w", err)
	default:
		*i = instance{}
		_ = fsutil.ReadJSON(filepath.Join(d.path, "ring", "member.json"), i) // may be damaged as well, or not there
		log.Warn("file with this node's identity was damaged, rewriting it", "file", name, "err", err, "storage", i.StorageID)
	}
	i.StorageID = cmp.Or(i.StorageID, ulid.Make().String())
	return d.write(instanceName, i)
}

// StorageID returns the unique ID that the directory received when it was created.
func (d *Dir) StorageID() string { return d.instance.StorageID }

// ZoneOrdinal is which series an ingester holds: those of its ordinal, one copy in its zone.
type ZoneOrdinal struct {
	Zone    string `json:"zone"`
	Ordinal int    `json:"ordinal"`
}

func (p ZoneOrdinal) String() string {
	if p.Zone == "" {
		return fmt.Sprintf("ordinal %d without a zone", p.Ordinal)
	}
	return fmt.Sprintf("ordinal %d of zone %s", p.Ordinal, p.Zone)
}

// CheckZoneOrdinal returns an error when the ingester would start in another zone or with another ordinal while its disk holds
// samples that the bucket may lack. Readers would take the old zone for complete without it, and nobody would look for these
// samples in the new one. A negative ordinal stands for one that is claimed later.
// listUnshipped returns the tenants in IngesterDir that have such samples.
func (d *Dir) CheckZoneOrdinal(zone string, ordinal int, listUnshipped func(dir string) ([]string, error)) error {
	was := d.instance.ZoneOrdinal
	if was == nil || was.Zone == zone && (ordinal < 0 || ordinal == was.Ordinal) {
		return nil
	}
	unshipped, err := listUnshipped(d.IngesterDir())
	if err != nil {
		return fmt.Errorf("data directory %s: %w", d.path, err)
	}
	if len(unshipped) == 0 {
		return nil
	}
	now := "another one of zone " + zone
	if ordinal >= 0 {
		now = ZoneOrdinal{Zone: zone, Ordinal: ordinal}.String()
	}
	return fmt.Errorf("data directory %s is that of %s, with samples of %d tenants that may not be in the bucket (%s), and "+
		"this ingester is to be %s: start it as what it was, POST /ingester/prepare-shutdown, and stop it when it is "+
		"emptied; then it can be another one", d.path, was, len(unshipped), strings.Join(unshipped[:min(3, len(unshipped))], ", "),
		now)
}

// SetZoneOrdinal notes where the ingester takes part; nil when everything is in the bucket, and the directory may be used anywhere.
func (d *Dir) SetZoneOrdinal(p *ZoneOrdinal) error {
	next := d.instance
	next.ZoneOrdinal = p
	if err := d.write(instanceName, next); err != nil {
		return fmt.Errorf("save the ingester's zone and ordinal: %w", err)
	}
	d.instance = next
	return nil
}
