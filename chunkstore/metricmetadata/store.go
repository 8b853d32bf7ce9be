// Package metricmetadata stores the type, help text and unit of each tenant's metric families in the
// bucket. Ingesters save the metadata, and queriers read it.
//
// The bucket holds one entry per family, and the entry that was received last wins.
// See docs/concepts/storage.md#metric-metadata.
package metricmetadata

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// prefix is followed by <tenant>/<random name>. It is outside of the tenant's directory, where
	// Cortex, Thanos and the reconciler expect only blocks.
	prefix        = "~duramen/metadata/"
	formatVersion = 1
	// maxBytes limits an object after decompression. It fits 100,000 entries with the longest
	// texts that the distributor accepts.
	maxBytes = 256 << 20
	// maxEntryBytes is the encoded size of an entry with these texts, if they need no escaping in JSON.
	// Escaping can make a text six times as long, so trim limits the mean size to this value.
	maxEntryBytes = 2400
	// minSavedBytes is the size up to which an object may grow even if the tenant's memory account is small.
	minSavedBytes = 24 << 20
	// entryOverhead is the encoded size of an entry without its texts.
	entryOverhead = 100
	// decodingFactor is the memory for reading and decoding an object, relative to its size.
	decodingFactor = 4

	// ResendInterval is the longest time after which an ingester receives the metadata of an active
	// metric again. Remote write 1.0 clients resend it every minute. For 2.0, the distributor
	// forwards unchanged metadata once per day.
	ResendInterval = 24 * time.Hour
	// maxClockSkew is how far in the future a stored time may be.
	maxClockSkew = time.Hour
)

// Entry is the metadata of a metric family.
type Entry struct {
	ingesterapi.Metadata

	// SeenAt is when an ingester last received the entry, in milliseconds since the Unix epoch. In
	// the bucket, it lags behind. See Store.RefreshInterval.
	SeenAt int64
}

// object is the stored form of a tenant's metadata. The field names of Entry are part of the format.
type object struct {
	Version int     `json:"version"`
	Entries []Entry `json:"entries"`
}

// FormatVersion implements objectset.Object.
func (o object) FormatVersion() int { return o.Version }

// Store reads and writes the metadata of all tenants. It caches nothing, and is safe for concurrent use.
type Store struct {
	// Accounts is charged while objects are read. It may be set before the first use.
	Accounts *memaccount.Accounts

	objects objectset.Set[object]
	limits  tenant.LimitsSource
	now     func() time.Time
}

// New returns a Store for the given bucket.
func New(bkt bucket.Bucket, limits tenant.LimitsSource, now func() time.Time, log *slog.Logger) *Store {
	set := objectset.Set[object]{Bucket: bkt, Prefix: prefix, Version: formatVersion, MaxBytes: maxBytes, Log: log}
	return &Store{objects: set, limits: limits, now: now}
}

// Load returns the unexpired entries of a tenant, with the most recently received entry first. It
// fails if the tenant's account has no room for decoding them.
func (s *Store) Load(ctx context.Context, tenantID string) ([]Entry, error) {
	all := map[string]Entry{}
	objects, charge := s.objects, s.Accounts.NewCharge(tenantID, memaccount.Requests)
	defer charge.Release()
	objects.Admit = func(bytes int64) error { return charge.Grow(decodingFactor * bytes) }
	_, err := objects.ReadComplete(ctx, tenantID, s.mergeInto(all))
	return s.trim(tenantID, all, 0, maxBytes), err
}

// Save merges entries into the stored metadata of a tenant. It writes nothing if the bucket is up to
// date, for example because another replica has saved the same entries. It returns
// objectset.ErrTenantDeleted while the tenant is being deleted.
func (s *Store) Save(ctx context.Context, tenantID string, entries []Entry) error {
	all := map[string]Entry{}
	objects, charge := s.objects, s.Accounts.NewCharge(tenantID, memaccount.Requests)
	defer charge.Release()
	objects.Admit = func(bytes int64) error {
		charge.Force(max(charge.Bytes(), decodingFactor*bytes)) // The entries were acknowledged.
		return nil
	}
	listing, err := objects.Read(ctx, tenantID, s.mergeInto(all))
	if err != nil {
		return err
	}

	changed, refresh := listing.HasCorrupt, s.RefreshInterval(tenantID).Milliseconds()
	for _, e := range entries {
		if old := all[e.Family]; e.SeenAt >= old.SeenAt {
			changed = changed || e.Metadata != old.Metadata || e.SeenAt-old.SeenAt > refresh
			all[e.Family] = e
		}
	}
	if !changed {
		return nil
	}

	deletedAt, err := s.objects.LastDeletion(ctx, tenantID)
	if err != nil {
		return err
	}
	// Load must be able to decode the object in half of the tenant's account.
	size := min(max(s.Accounts.Limit(tenantID)/2/decodingFactor, minSavedBytes), maxBytes)
	merged := object{formatVersion, s.trim(tenantID, all, deletedAt, int(size))}
	return s.objects.Replace(ctx, tenantID, listing, merged, deletedAt)
}

// RefreshInterval returns the interval at which unchanged metadata must be saved again, so that it
// does not expire. Without retention, the interval is infinite.
func (s *Store) RefreshInterval(tenantID string) time.Duration {
	if retention := s.limits.For(tenantID).RetentionPeriod; retention > 0 {
		return max(retention/8, ResendInterval)
	}
	return math.MaxInt64
}

// mergeInto returns a function that adds the entries of an object to all.
func (s *Store) mergeInto(all map[string]Entry) func(object) error {
	return func(o object) error {
		for _, e := range o.Entries {
			if now := s.now(); e.SeenAt > now.Add(maxClockSkew).UnixMilli() {
				// The writer's clock was wrong. Its entry must not win against every later change.
				e.SeenAt = now.Add(-maxClockSkew).UnixMilli()
			}
			if e.SeenAt >= all[e.Family].SeenAt {
				all[e.Family] = e
			}
		}
		return nil
	}
}

// trim returns the most recently received entries, up to the tenant's limit and an encoded size. It omits the entries
// that have expired or were received before the time "oldest".
func (s *Store) trim(tenantID string, all map[string]Entry, oldest int64, size int) []Entry {
	if retention := s.limits.For(tenantID).RetentionPeriod; retention > 0 {
		// Metadata must outlive the samples. The stored time can lag by one refresh interval in the
		// ingester, by another in Save, and by the time since the metadata was last resent.
		lag := 2*s.RefreshInterval(tenantID) + ResendInterval
		oldest = max(oldest, s.now().Add(-retention).Add(-lag).UnixMilli())
	}

	entries := slices.SortedFunc(maps.Values(all), func(a, b Entry) int {
		return cmp.Or(cmp.Compare(b.SeenAt, a.SeenAt), cmp.Compare(a.Family, b.Family))
	})
	entries = slices.DeleteFunc(entries, func(e Entry) bool { return e.SeenAt < oldest })
	limit, bytes := s.limits.For(tenantID).MaxMetadataPerUser, 0
	for n, e := range entries {
		texts := escapedLen(e.Family) + escapedLen(e.Help) + escapedLen(e.Unit)
		if n >= limit || bytes/maxEntryBytes >= limit || bytes+texts+(n+1)*entryOverhead > size {
			return entries[:n]
		}
		bytes += texts
	}
	return entries
}

// escapedLen returns an upper bound for the length of a text in JSON.
func escapedLen(text string) int {
	n := len(text)
	for _, r := range text {
		if r < ' ' || strings.ContainsRune("\"\\<>&\u2028\u2029\ufffd", r) {
			n += 5
		}
	}
	return n
}
