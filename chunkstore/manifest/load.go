package manifest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

const (
	// keepVersions is the number of newest manifest versions that are never pruned.
	keepVersions = 5

	// pruneAfter is how long a manifest version stays in the bucket after the next version was
	// written. It must be longer than any query and longer than maxCachedAge.
	pruneAfter = versions.ReplaceableAfter

	// maxCachedAge is how long a cached manifest version N can be refreshed cheaply, by checking
	// whether version N+1 exists, instead of listing all versions. The age counts from when N was
	// last known to be the newest. It must be well below pruneAfter, after which old versions are
	// deleted. Otherwise, a paused process could mistake a deleted N+1 for a version that was never
	// written.
	maxCachedAge = pruneAfter / 2

	// maxObjectBytes limits the size of a manifest version that is read. It allows about four
	// million blocks.
	maxObjectBytes = 1 << 30

	// maxFollowed is the number of consecutive versions that a reader downloads before it lists the
	// versions and skips to the newest.
	maxFollowed = 4

	// maxProbes is the number of refreshes after which a reader lists the versions. A querier needs
	// 5 minutes for them. A listing costs about as much as 12 probes.
	maxProbes = 30
)

// versionLog returns the log of a tenant's manifest versions. If it cannot load the sources that a version
// omits, it returns both the incomplete manifest and the error.
func (o *Owner) versionLog(tenantID string) versions.Log[*Manifest] {
	return versions.Log[*Manifest]{
		Bucket: o.bkt, Prefix: Prefix(tenantID), MaxBytes: maxObjectBytes, Keep: keepVersions,
		Decode: func(ctx context.Context, version uint64, data []byte) (*Manifest, error) {
			m, err := decodeVersion(tenantID, version, data)
			if err != nil {
				return nil, err
			}
			return m, m.AddSources(func(sourcesIn uint64) (*Manifest, error) {
				return o.readSources(ctx, m, sourcesIn)
			})
		},
		// A version may omit its Block.Sources lists, and refer to the last full version for them.
		Needs: func(version, older uint64) bool {
			return older%allSourcesEvery == 0 && version-older < allSourcesEvery
		},
	}
}

// load finds the newest version of a tenant's manifest by listing the bucket. It caches and returns
// that version. The caller must hold the tenant's lock.
func (o *Owner) load(ctx context.Context, c *tenantState) (*Manifest, error) {
	began := o.now()
	c.probes.Store(0)
	m, found, err := o.newestListed(ctx, c)
	if err != nil {
		return nil, o.invalidateIfCorrupt(c, err)
	}

	if m == c.current.Load() { // The listing confirmed the cached version.
		o.markNewest(c, m, began)
		return o.confirmCached(ctx, c, m, found)
	}

	m, err = o.follow(ctx, c, m, began)
	if err == nil && m.Version == found.Number {
		c.listed = found
	}
	return m, err
}

// newestListed finds the newest version of a tenant's manifest by listing the bucket. It returns the
// manifest and the metadata of its file. The file is downloaded only if it is not cached. The caller
// must hold the tenant's lock.
func (o *Owner) newestListed(ctx context.Context, c *tenantState) (*Manifest, Version, error) {
	m, entries, err := o.versionLog(c.tenant).Latest(ctx, func(newest Version) (*Manifest, error) {
		if newest.Number == 0 {
			return &Manifest{Tenant: c.tenant}, nil
		}
		if m := c.current.Load(); m != nil && m.Version == newest.Number && c.listed.Equal(newest) {
			return m, nil
		}
		return o.ReadVersion(ctx, c.tenant, newest.Number)
	})
	return m, versions.Newest(entries), err
}

// findNewest returns the newest version of the tenant's manifest in the bucket. The caller must hold
// the lock of c.
func (o *Owner) findNewest(ctx context.Context, c *tenantState) (*Manifest, error) {
	if !o.canProbe(c) {
		return o.load(ctx, c)
	}

	announced := c.announced.Load()
	m, err := o.follow(ctx, c, c.current.Load(), o.now())
	if err != nil || c.probes.Add(1) < maxProbes && m.Version >= announced && c.lost.Load() == nil {
		return m, err
	}
	return o.checkHistory(ctx, c, m, announced)
}

// checkHistory returns m, the result of a probe, unless a listing shows a higher version. If all versions were
// lost, a rebuilt manifest does not continue their numbers, so no probe finds it.
//
// It returns a lower version only if m is lost and empty. The listing may be outdated, or m may be the last copy
// of the tenant's deletions and lost ranges.
func (o *Owner) checkHistory(ctx context.Context, c *tenantState, m *Manifest, announced uint64) (*Manifest, error) {
	began := o.now()
	c.probes.Store(0)
	entries, err := o.Versions(ctx, c.tenant)
	if err != nil && m.Version < announced {
		return nil, err
	}
	if err != nil { // The probe has succeeded, and nothing indicates a rebuild.
		o.log.WarnContext(ctx, "listing manifest versions failed", "tenant", c.tenant, "err", err)
		return m, nil
	}

	newest := versions.Newest(entries)
	if newest.Number <= m.Version {
		return o.confirmCached(ctx, c, m, newest)
	}

	c.confirmed = time.Time{} // If the read fails, a probe must not confirm m again.
	if m, err = o.ReadVersion(ctx, c.tenant, newest.Number); err != nil {
		return nil, errkind.Transient(o.invalidateIfCorrupt(c, err))
	}
	return o.follow(ctx, c, m, began)
}

// canProbe reports whether a tenant's newest manifest can be found without listing the bucket. Each
// manifest update is stored under the next version number, so a reader can probe the numbers after its
// cached version until one is missing. Old versions are eventually deleted, so probing is safe only if
// the cached version was recently known to be the newest.
func (o *Owner) canProbe(c *tenantState) bool {
	// A tenant deletion deletes all versions except the last at once.
	if m := c.current.Load(); m != nil && m.Deleting() {
		return false
	}
	// Round(0) strips the monotonic clock, which stops while the machine is suspended.
	age := o.now().Round(0).Sub(c.confirmed.Round(0))
	// The cached version must be recent, and the clock must not have gone backwards.
	return c.current.Load() != nil && !c.confirmed.IsZero() && age >= 0 && age <= maxCachedAge
}

// follow finds, caches and returns the newest version of a tenant's manifest. Each update is stored
// under the next version number, so follow starts after m and reads versions until one does not exist.
//
// The "began" argument must be the start time of the lookup. The cached manifest's age is measured
// from that time.
func (o *Owner) follow(ctx context.Context, c *tenantState, m *Manifest, began time.Time) (*Manifest, error) {
	if err := o.accept(ctx, c, m); err != nil {
		return nil, err
	}
	for followed := 1; ; followed++ {
		next, err := o.ReadVersion(ctx, c.tenant, m.Version+1)
		if errors.Is(err, versions.ErrAbsent) {
			o.markNewest(c, m, began)
			return m, nil
		}
		if err != nil {
			return nil, o.invalidateIfCorrupt(c, err)
		}
		m = next
		if err := o.accept(ctx, c, m); err != nil {
			return nil, err
		}

		if followed%maxFollowed == 0 {
			if next, _, err = o.newestListed(ctx, c); err != nil {
				return nil, o.invalidateIfCorrupt(c, err)
			}
			if next.Version > m.Version { // A listing may be outdated.
				m = next
			}
			if err := o.accept(ctx, c, m); err != nil {
				return nil, err
			}
		}
	}
}

// markNewest records that m was the newest manifest version at the given time.
func (o *Owner) markNewest(c *tenantState, m *Manifest, at time.Time) {
	c.confirmed = at
	o.polls.record(c.tenant, m, at)
}

// invalidateIfCorrupt drops the cached copy of a tenant's manifest if err reports corrupt data.
// Otherwise the cache would hide the corruption. Reads then fail until the manifest is repaired. It
// always returns err unchanged.
func (o *Owner) invalidateIfCorrupt(c *tenantState, err error) error {
	if errkind.Of(err) == errkind.Corrupt {
		o.metrics.corrupt.Inc()
		c.current.Store(nil)
		c.summary.Store(nil)
	}
	return err
}

// ReadVersion reads an exact version of a tenant's manifest from the bucket. Each change to the
// manifest is stored as a new, numbered version. If the version does not exist, the error wraps
// versions.ErrAbsent and bucket.ErrNotFound. If it is corrupt, the error is classified as errkind.Corrupt.
func (o *Owner) ReadVersion(ctx context.Context, tenantID string, version uint64) (*Manifest, error) {
	m, err := o.versionLog(tenantID).Read(ctx, version)
	if err != nil {
		return nil, err // Do not return m, which may lack its sources.
	}
	return m, nil
}

// decodeVersion decodes the object of a version, without the sources that an earlier version stores.
func decodeVersion(tenantID string, version uint64, data []byte) (*Manifest, error) {
	m, err := Decode(data)
	if err == nil && (m.Tenant != tenantID || m.Version != version) {
		return nil, errkind.New(errkind.Corrupt,
			"manifest object contains version %d of tenant %s, but its path in the bucket has a different "+
				"version or tenant", m.Version, m.Tenant)
	}
	return m, err
}

// readSources returns an earlier version of the manifest m, so that the caller can copy Block.Sources
// from it. To save space, m was stored without the Block.Sources values that version number sourcesIn
// already contains.
func (o *Owner) readSources(ctx context.Context, m *Manifest, sourcesIn uint64) (*Manifest, error) {
	// A cached version between sourcesIn and m serves equally well, and saves a bucket request.
	if known := o.Known(m.Tenant); known != nil && sourcesIn <= known.Version && known.Version < m.Version {
		return known, nil
	}
	found, err := o.ReadVersion(ctx, m.Tenant, sourcesIn)
	if errors.Is(err, versions.ErrAbsent) { // Do not return that error, because m itself exists.
		return nil, errkind.New(errkind.Corrupt,
			"version %d of the tenant's block manifest is missing from the bucket", sourcesIn)
	}
	return found, err
}

// Prefix returns the object key prefix of a tenant's manifest versions.
func Prefix(tenantID string) string { return tenantID + "/duramen/manifest/" }

// Key returns the object storage key of one version of a tenant's manifest.
func Key(tenantID string, version uint64) string { return versions.Key(Prefix(tenantID), version) }

// ParseKey extracts the version number from the object key of a tenant's manifest. It returns false for
// any other key.
func ParseKey(tenantID, key string) (uint64, bool) { return versions.ParseKey(Prefix(tenantID), key) }

// Version describes one stored version of a tenant's manifest. Each version is a separate object in the
// bucket.
type Version = versions.Version

// Versions lists the stored versions of the tenant's manifest, oldest first.
func (o *Owner) Versions(ctx context.Context, tenantID string) ([]Version, error) {
	list, err := versions.List(ctx, o.bkt, Prefix(tenantID))
	if err != nil {
		return nil, fmt.Errorf("failed to list the versions of the manifest (block list) of tenant %s: %w",
			tenantID, err)
	}
	return list, nil
}

// maxAddDelay is the time allowed between uploading a block and adding it to the tenant's manifest.
const maxAddDelay = time.Minute

// errFound stops a bucket listing early.
var errFound = errors.New("found")

// FindUnlistedBlock checks whether a tenant that has no manifest nevertheless has blocks in the bucket.
// That happens if another product wrote the blocks, or if the manifest was lost.
//
// It returns the ID of one such block. It returns the zero ULID if there is none, or if the
// tenant's blocks have already been scanned (see [Owner.MarkCompared]). A bucket failure is an
// errkind.Unavailable error.
func (o *Owner) FindUnlistedBlock(ctx context.Context, tenantID string) (ulid.ULID, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return ulid.ULID{}, err
	}

	// After a scan, any blocks that are still unlisted were left out on purpose.
	if o.polls.isCompared(tenantID) {
		return ulid.ULID{}, nil
	}

	found, err := o.findBlock(ctx, tenantID,
		func(_ ulid.ULID, _ string, fresh bool) (bool, error) { return fresh, nil })
	if c := o.cache.loaded(tenantID); c != nil && !found.IsZero() {
		c.probes.Store(maxProbes) // Queries now fail, so the next refresh must find a rebuilt manifest.
	}
	return found, err
}

// findBlock returns a complete block in the bucket for which skip returns false, or the zero ULID. A block is fresh
// if its writer may be about to add it to the manifest. findBlock is meant for a tenant without a manifest.
func (o *Owner) findBlock(
	ctx context.Context, tenantID string, skip func(id ulid.ULID, metaKey string, fresh bool) (bool, error),
) (ulid.ULID, error) {
	var found ulid.ULID
	err := o.bkt.List(ctx, tenantID+"/", false, func(e bucket.Object) error {
		folder, isFolder := strings.CutSuffix(strings.TrimPrefix(e.Key, tenantID+"/"), "/")
		id, err := ulid.ParseStrict(folder)
		if !isFolder || err != nil {
			return nil //nolint:nilerr // not the folder of a block
		}
		meta, err := o.bkt.Stat(ctx, e.Key+"meta.json")
		if errors.Is(err, bucket.ErrNotFound) {
			return nil // The upload is incomplete.
		} else if err != nil {
			return err
		}
		fresh := o.now().Sub(meta.LastModified) < maxAddDelay
		if skipped, err := skip(id, e.Key+"meta.json", fresh); skipped || err != nil {
			return err
		}
		found = id
		return errFound
	})
	if err != nil && !errors.Is(err, errFound) {
		return ulid.ULID{}, fmt.Errorf("tenant %s has no manifest yet, and listing its blocks in the bucket failed: %w",
			tenantID, errkind.Transient(err))
	}
	return found, nil
}

// LastAddedAt returns when the most recently added block entered the manifest, in milliseconds
// since the Unix epoch. It returns 0 if the manifest has no blocks.
func (m *Manifest) LastAddedAt() int64 {
	last := int64(0)
	for i := range m.Blocks {
		last = max(last, m.Blocks[i].AddedAt)
	}
	return last
}

// MarkCompared records that a bucket scan has compared the tenant's stored blocks with its manifest.
// After such a scan, any block that is still unlisted was left out on purpose, so FindUnlistedBlock no
// longer reports blocks for this tenant.
func (o *Owner) MarkCompared(tenantID string) { o.polls.markCompared(tenantID) }

// Poll returns a tenant's manifest, for callers that watch many tenants. It reloads the manifest from
// the bucket at an interval between ten minutes (for a tenant that is adding blocks) and two hours (for
// an idle tenant). All callers share this schedule.
//
// Between reloads, Poll returns the cached manifest, or nil if it has been evicted from memory. The
// cached manifest includes all changes made by this process. See [Owner.Current] for the errors.
func (o *Owner) Poll(ctx context.Context, tenantID string) (*Manifest, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}

	if !o.polls.isDue(tenantID, o.now()) {
		return o.Known(tenantID), nil
	}
	return o.Refresh(ctx, tenantID)
}
