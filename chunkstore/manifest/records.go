package manifest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// RecordsKey returns the key of the object that holds a copy of the tenant's deletions and lost ranges.
func RecordsKey(tenantID string) string { return tenantID + "/duramen/records.json" }

// records is the part of a manifest that the blocks in the bucket do not reveal. A new manifest starts from its
// copy, so the loss of a manifest neither brings back deleted samples nor ends a warning.
type records struct {
	// Version is the manifest version from which the copy was made.
	Version       uint64               `json:"version"`
	Deletions     []Deletion           `json:"deletions,omitempty"`
	NextDeletion  uint64               `json:"next_deletion,omitempty"`
	ImportCursors map[ulid.ULID]uint64 `json:"import_cursors,omitempty"`
	Lost          []LostRange          `json:"lost,omitempty"`
}

func (r *records) isEmpty() bool { return len(r.Deletions)+len(r.Lost) == 0 }

// equal ignores the versions.
func (r *records) equal(other records) bool {
	other.Version = r.Version
	return r.isEmpty() && other.isEmpty() || reflect.DeepEqual(*r, other)
}

func (m *Manifest) records() records {
	r := records{Version: m.Version, Deletions: m.Deletions, NextDeletion: m.NextDeletion}
	for _, l := range m.Lost {
		if l.Reason != UnlistedBlockReason { // A scan finds such a range again.
			r.Lost = append(r.Lost, l)
		}
	}
	if len(m.Deletions) == 0 {
		return r
	}

	cursors := map[ulid.ULID]uint64{}
	maps.Copy(cursors, m.ImportCursors)
	for i := range m.Blocks {
		if b := &m.Blocks[i]; !b.FromIngester() && !b.FromCompactor() && b.DeletedThrough < m.LastDeletion() {
			cursors[b.ULID] = b.DeletedThrough
		}
	}
	if len(cursors) > 0 {
		r.ImportCursors = cursors
	}
	return r
}

// readRecords returns empty records if the copy is absent or corrupt.
func (o *Owner) readRecords(ctx context.Context, tenantID string) (r records, _ error) {
	data, err := bucket.ReadConfirmed(ctx, o.bkt, RecordsKey(tenantID), maxObjectBytes)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		return r, nil
	case err != nil && !errors.Is(err, bucket.ErrChecksum):
		return r, fmt.Errorf("read %s: %w", RecordsKey(tenantID), errkind.Transient(err))
	case err == nil:
		err = json.Unmarshal(data, &r)
	}
	if err == nil {
		err = r.applyTo(&Manifest{Tenant: tenantID, Version: 1, SwapID: "-"}).validate()
	}
	if err != nil {
		o.log.ErrorContext(ctx, "ignoring a corrupt copy of deletions", "key", RecordsKey(tenantID), "err", err)
		return records{}, nil
	}
	return r, nil
}

func (r *records) applyTo(m *Manifest) *Manifest {
	next := *m
	next.Deletions, next.ImportCursors, next.Lost = r.Deletions, r.ImportCursors, slices.Clone(r.Lost)
	next.NextDeletion = max(m.NextDeletion, r.NextDeletion)
	return &next
}

// WithRecords returns m with the deletions and lost ranges of later versions, which the bucket has lost. m is the
// newest readable version, or has version 0.
func (o *Owner) WithRecords(ctx context.Context, m *Manifest) (*Manifest, error) {
	r, err := o.readRecords(ctx, m.Tenant)
	if err != nil || r.Version <= m.Version {
		return m, err
	}
	return r.applyTo(m), nil
}

// RepairRecords rewrites the copy of the deletions and lost ranges if it differs from m, a recent version.
// exists tells whether the bucket has a copy.
func (o *Owner) RepairRecords(ctx context.Context, m *Manifest, exists bool) (err error) {
	var stored records
	if exists {
		stored, err = o.readRecords(ctx, m.Tenant)
	}
	if err != nil || m.Version == 0 || stored.equal(m.records()) {
		return err
	}
	if m, err = o.Refresh(ctx, m.Tenant); err != nil || m.Version == 0 { // The copy can be newer than m.
		return err
	}
	return o.writeRecords(ctx, m)
}

// copyRecords updates the copy after a change from old to m. The change has taken effect, so a failure is only
// logged. The next bucket scan repairs the copy.
func (o *Owner) copyRecords(ctx context.Context, old records, m *Manifest) {
	if old.equal(m.records()) {
		return
	}
	if err := o.writeRecords(ctx, m); err != nil {
		o.log.WarnContext(ctx, "copying deletions and lost ranges failed", "tenant", m.Tenant, "err", err)
	}
}

func (o *Owner) writeRecords(ctx context.Context, m *Manifest) error {
	r := m.records()
	if r.isEmpty() {
		return o.bkt.Delete(ctx, RecordsKey(m.Tenant))
	}
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return o.bkt.Put(ctx, RecordsKey(m.Tenant), bytes.NewReader(data), int64(len(data)))
}
