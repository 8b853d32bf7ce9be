package querytest

import (
	"context"
	"slices"
	"sync"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// Manifests is a fake manifest source. Refresh replaces Latest with Fresh, if Fresh is set.
// Calls counts the calls of Current and Refresh.
type Manifests struct {
	mu            sync.Mutex // guards Latest and Calls in Current, Summary and Refresh
	Latest, Fresh *manifest.Manifest
	UnlistedBlock ulid.ULID
	Err           error
	Calls         int
}

// Current implements querier.Manifests.
func (f *Manifests) Current(context.Context, string) (*manifest.Manifest, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Calls++
	return f.known(), f.Err
}

// known never returns nil: a tenant without a manifest has version 0.
func (f *Manifests) known() *manifest.Manifest {
	if f.Latest == nil {
		return &manifest.Manifest{}
	}
	return f.Latest
}

// FindUnlistedBlock implements querier.Manifests.
func (f *Manifests) FindUnlistedBlock(context.Context, string) (ulid.ULID, error) {
	return f.UnlistedBlock, f.Err
}

// Summary implements querier.Manifests.
func (f *Manifests) Summary(string) *manifest.Manifest {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.Latest
}

// Refresh implements querier.Manifests.
func (f *Manifests) Refresh(context.Context, string) (*manifest.Manifest, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Calls++
	if f.Err == nil && f.Fresh != nil {
		f.Latest = f.Fresh
	}
	return f.known(), f.Err
}

// NewestVersion implements querier.Manifests.
func (f *Manifests) NewestVersion(string) uint64 { return 0 }

// NoteVersion implements querier.Manifests.
func (f *Manifests) NoteVersion(string, uint64) {}

// HistoryLost implements querier.Manifests.
func (f *Manifests) HistoryLost(string) bool { return false }

// Delete implements querier.Manifests.
func (f *Manifests) Delete(_ context.Context, _ string, d manifest.Deletion) (manifest.Deletion, error) {
	d.ID = max(1, f.known().NextDeletion)
	f.Change(func(m *manifest.Manifest) {
		m.NextDeletion, m.Deletions = d.ID+1, append(slices.Clone(m.Deletions), d)
	})
	return d, f.Err
}

// CancelDeletion implements querier.Manifests.
func (f *Manifests) CancelDeletion(_ context.Context, _ string, id uint64) error {
	f.Change(func(m *manifest.Manifest) {
		m.Deletions = slices.DeleteFunc(slices.Clone(m.Deletions), func(d manifest.Deletion) bool { return d.ID == id })
	})
	return f.Err
}

// MarkDeletionsUrgent implements querier.Manifests.
func (f *Manifests) MarkDeletionsUrgent(context.Context, string, ...uint64) error {
	f.Change(func(m *manifest.Manifest) {
		m.Deletions = slices.Clone(m.Deletions)
		for i := range m.Deletions {
			m.Deletions[i].Urgent = true
		}
	})
	return f.Err
}

// Change publishes a new manifest version with the given modification.
func (f *Manifests) Change(with func(*manifest.Manifest)) {
	m := *f.known()
	m.Version++
	with(&m)
	f.Latest, f.Fresh = &m, nil
}

// NoDeletions provides the version and deletion methods of a manifest source that rejects
// all deletions. It is meant to be embedded.
type NoDeletions struct{}

// Delete implements querier.Manifests.
func (NoDeletions) Delete(context.Context, string, manifest.Deletion) (manifest.Deletion, error) {
	return manifest.Deletion{}, ErrBroken
}

// NewestVersion implements querier.Manifests.
func (NoDeletions) NewestVersion(string) uint64 { return 0 }

// NoteVersion implements querier.Manifests.
func (NoDeletions) NoteVersion(string, uint64) {}

// HistoryLost implements querier.Manifests.
func (NoDeletions) HistoryLost(string) bool { return false }

// CancelDeletion implements querier.Manifests.
func (NoDeletions) CancelDeletion(context.Context, string, uint64) error { return ErrBroken }

// MarkDeletionsUrgent implements querier.Manifests.
func (NoDeletions) MarkDeletionsUrgent(context.Context, string, ...uint64) error { return ErrBroken }

// FixedManifest is a manifest source that never changes. It is safe for concurrent use.
type FixedManifest struct {
	NoDeletions

	Manifest *manifest.Manifest
}

// FindUnlistedBlock implements querier.Manifests.
func (FixedManifest) FindUnlistedBlock(context.Context, string) (ulid.ULID, error) {
	return ulid.ULID{}, nil
}

// Summary implements querier.Manifests.
func (f FixedManifest) Summary(string) *manifest.Manifest { return f.Manifest }

// Current implements querier.Manifests.
func (f FixedManifest) Current(context.Context, string) (*manifest.Manifest, error) {
	return f.Manifest, nil
}

// Refresh implements querier.Manifests.
func (f FixedManifest) Refresh(context.Context, string) (*manifest.Manifest, error) {
	return f.Manifest, nil
}

// Prime calls refresh, which must make a querier refresh the manifest of TenantID. The querier then
// considers its manifest up to date. The state of f, including Calls, does not change.
func (f *Manifests) Prime(refresh func()) {
	latest, fresh, err, calls := f.Latest, f.Fresh, f.Err, f.Calls
	f.Latest, f.Fresh, f.Err = nil, &manifest.Manifest{Version: 1}, nil
	refresh()
	f.Latest, f.Fresh, f.Err, f.Calls = latest, fresh, err, calls
}
