// Package ringtest builds rings for tests that do not run the membership protocol. New derives the
// membership record from the entries of the members. Record returns that record, so that a test can change it.
package ringtest

import (
	"cmp"
	"slices"
	"time"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

// New returns the ring of the entries with the result of Record.
func New(cfg ring.Config, entries []ring.Entry, now time.Time) *ring.Ring {
	rec, entries := Record(cfg, entries)
	return ring.New(cfg, rec, entries, now)
}

// Record returns an open record with epoch 1 that lists each ingester that holds data. It also returns
// a copy of the entries in which a missing storage ID is the instance ID.
func Record(cfg ring.Config, entries []ring.Entry) (*record.Record, []ring.Entry) {
	rec := &record.Record{Cluster: "bucket/test", Epoch: 1, Phase: record.Open, Factor: cfg.ClusterFactor()}
	entries = slices.Clone(entries)
	for i := range entries {
		m := &entries[i].Member
		m.StorageID = cmp.Or(m.StorageID, m.ID)
		if m.Has(ring.RoleIngester) && m.HoldsData() {
			rec.Disks = append(rec.Disks, record.Disk{
				StorageID: m.StorageID, Instance: m.ID, Ordinal: m.Ordinal, Joined: 1,
				Zone: cmp.Or(m.Zone, record.VirtualZone(m.Ordinal, rec.Factor)), Virtual: m.Zone == "",
			})
		}
	}
	return rec, entries
}
