package rulestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Prefix is the prefix of all rule objects in the bucket. It is followed by <tenant>/<20-digit
// version>. It cannot collide with a tenant's directory, because it is not a valid tenant ID.
const Prefix = "~duramen/rules/"

func tenantPrefix(tenantID string) string { return Prefix + tenantID + "/" }

// Store keeps the alerting and recording rules of all tenants in a bucket. Each change writes a new
// version of the tenant's rules. Any number of Stores may share a bucket, even across processes,
// because a conditional write lets only one of them create each version. A Store starts no
// goroutine that outlives a call, and is safe for concurrent use.
type Store struct {
	bkt         bucket.Bucket
	limits      tenant.LimitsSource
	expressions parser.Parser
	now         func() time.Time
	log         *slog.Logger
	metrics     *metrics
	bodies      *admission.Semaphore // limits the request bodies that are being parsed
	reads       *admission.Semaphore // admits one read of a new version per tenant
	accounts    *memaccount.Accounts
	maxTenants  int // the constant maxTenants, except in tests
	onChange    []func(tenantID string, version uint64)

	mu sync.Mutex
	// known holds the latest version of each tenant's rules that this Store has read or written.
	// announced holds the highest version number that other processes have reported through
	// NoteVersion.
	known     map[string]*Set
	announced map[string]uint64
	// listed holds the listing entry of the object from which a known version was read. The number alone does
	// not identify the object, because the numbers start again if the bucket loses a tenant's rules.
	listed map[string]versions.Version
	// cached holds the rules that were loaded from the local cache file, until the bucket is read.
	cached map[string]*Set
	// charges covers known and cached.
	charges map[string]memaccount.Charge
	// queues holds the pending Update calls of this process, by tenant.
	queues map[string]*queue
	// lost holds the sorted IDs of the tenants whose rules the bucket has lost. It is replaced, never modified.
	lost []string

	polls pollState
}

// New returns a Store for bkt, without accessing the bucket. The given parser determines which
// PromQL syntax is accepted in rules.
func New(
	bkt bucket.Bucket, limits tenant.LimitsSource, expressions parser.Parser, now func() time.Time, log *slog.Logger,
	reg prometheus.Registerer,
) *Store {
	return &Store{
		bkt:         bkt,
		limits:      limits,
		expressions: expressions,
		now:         now,
		log:         log,
		metrics:     newMetrics(reg),
		maxTenants:  maxTenants,
		bodies:      admission.New(admission.Config{Capacity: maxParsedBodies, TenantCapacity: 1}),
		reads:       admission.New(admission.Config{Capacity: maxTenants, TenantCapacity: 1}),
		charges:     map[string]memaccount.Charge{},
		known:       map[string]*Set{},
		announced:   map[string]uint64{},
		listed:      map[string]versions.Version{},
		cached:      map[string]*Set{},
		queues:      map[string]*queue{},
		polls:       pollState{marks: tenantdeletion.NewMarkCache(bkt), lock: make(chan struct{}, 1)},
	}
}

// OnChange registers fn to be called whenever this Store has written a new version of a tenant's
// rules. fn must not block. OnChange must be called before any other method.
func (s *Store) OnChange(fn func(tenantID string, version uint64)) {
	s.onChange = append(s.onChange, fn)
}

// NoteVersion records that another process has written the given version of a tenant's rules. From
// then on, this Store does not return an older version, even if bucket listings are stale.
func (s *Store) NoteVersion(tenantID string, version uint64) {
	if tenant.ValidateID(tenantID) != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.announced[tenantID] = max(s.announced[tenantID], version)
}

// Get reads the latest rule groups of a tenant from the bucket. If the tenant has no rules, the
// result is empty. If the bucket is unavailable, Get returns an errkind.Unavailable error along
// with the last known rule groups, if any.
func (s *Store) Get(ctx context.Context, tenantID string) (*Set, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}
	set, err := s.newest(ctx, tenantID)
	if err != nil {
		return s.newestKnown(tenantID), fmt.Errorf("read rules of tenant %s: %w", tenantID, err)
	}
	return set, nil
}

// newest lists the versions of a tenant's rules in the bucket and returns the latest version.
func (s *Store) newest(ctx context.Context, tenantID string) (*Set, error) {
	set, _, err := s.versionLog(tenantID, omit).Latest(ctx, func(listed versions.Version) (*Set, error) {
		return s.newestOf(ctx, tenantID, listed)
	})
	return set, err
}

// newestOf returns the latest version of a tenant's rules, from memory if possible and otherwise
// from the bucket. The "listed" argument is the highest version that the caller saw when it listed
// the bucket, or zero if it saw none. If that version is needed but has since been deleted, the
// error wraps versions.ErrAbsent.
func (s *Store) newestOf(ctx context.Context, tenantID string, listed versions.Version) (*Set, error) {
	s.mu.Lock()
	known, newest, unchanged := s.known[tenantID], s.announced[tenantID], s.listed[tenantID].Equal(listed)
	s.mu.Unlock()
	if known != nil {
		newest = max(newest, known.Version)
	}

	if known != nil && known.Version == newest && newest == listed.Number && unchanged && !s.canComplete(known) {
		return known, nil
	}
	if newest > listed.Number { // The listing is stale, or the bucket was restored to an earlier state.
		set, err := s.read(ctx, tenantID, newest)
		if !errors.Is(err, versions.ErrAbsent) {
			return set, err
		}
		s.forget(tenantID, newest)
		return s.newestOf(ctx, tenantID, listed)
	}
	if listed.Number == 0 {
		return &Set{Tenant: tenantID}, nil
	}
	set, err := s.read(ctx, tenantID, listed.Number)
	if err == nil {
		s.noteListed(set, listed)
	}
	return set, err
}

// noteListed records that the listing entry describes the object of set, unless their numbers differ.
func (s *Store) noteListed(set *Set, entry versions.Version) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.known[set.Tenant] == set && set.Version == entry.Number {
		s.listed[set.Tenant] = entry
	}
}

func (s *Store) newestKnown(tenantID string) *Set {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known[tenantID]
}

// remember records set as the tenant's latest known rules, unless a newer version is already known.
// It returns the latest known Set. It releases reserved, which must cover the growth until then.
func (s *Store) remember(set *Set, reserved *memaccount.Charge) *Set {
	held, _ := definitionBytes(set.Groups)
	s.mu.Lock()
	defer s.mu.Unlock()
	reserved.Release()
	old := s.known[set.Tenant]
	if old != nil && old.Version > set.Version {
		return old
	}
	if old = cmp.Or(old, s.cached[set.Tenant]); old != nil && old.writeID == set.writeID && !old.partial() {
		set = old // Callers may hold this pointer, and compare pointers to detect changes.
	} else {
		s.setCharge(set.Tenant, held)
	}
	s.known[set.Tenant] = set
	delete(s.cached, set.Tenant)
	return set
}

// forget drops the given version of a tenant's rules from memory. It is called if that version
// turns out not to exist in the bucket.
func (s *Store) forget(tenantID string, version uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if known := s.known[tenantID]; known != nil && known.Version == version {
		delete(s.known, tenantID)
		delete(s.listed, tenantID)
		s.setCharge(tenantID, 0)
	}
	if s.announced[tenantID] == version {
		delete(s.announced, tenantID)
	}
}

// read fetches one version of a tenant's rules from the bucket and keeps it in memory. If a newer
// version is already in memory, it returns that version instead.
func (s *Store) read(ctx context.Context, tenantID string, version uint64) (*Set, error) {
	before := s.newestKnown(tenantID)
	release, err := s.reads.Acquire(ctx, admission.Request{Tenant: tenantID})
	if err != nil {
		return nil, err
	}
	defer release()

	s.mu.Lock()
	known, cached := s.known[tenantID], s.cached[tenantID]
	s.mu.Unlock()
	if known != nil && known != before && known.Version >= version {
		return known, nil
	}

	reserved := s.accounts.NewCharge(tenantID, memaccount.Rules)
	defer reserved.Release()
	set, err := s.readObject(ctx, tenantID, version, s.keepFitting(tenantID, cmp.Or(known, cached), &reserved))
	if err != nil {
		return nil, err
	}
	if set.partial() {
		s.log.Warn("stored rule groups omitted, the tenant's memory account is exhausted", "tenant", tenantID)
	}
	return s.remember(set, &reserved), nil
}

// readObject reads one version of a tenant's rules, without keeping it in memory.
func (s *Store) readObject(ctx context.Context, tenantID string, version uint64, filter groupFilter) (*Set, error) {
	set, err := s.versionLog(tenantID, filter).Read(ctx, version)
	s.metrics.countRead(err)
	return set, err
}

// keepVersions is the number of latest versions of a tenant's rules that are never pruned. If the
// latest version is corrupt, an operator can delete it to fall back to the previous version.
const keepVersions = 3

// versionLog returns the log of a tenant's rules. Its reads pass each group through filter.
func (s *Store) versionLog(tenantID string, filter groupFilter) versions.Log[*Set] {
	return versions.Log[*Set]{
		Bucket: s.bkt, Prefix: tenantPrefix(tenantID), MaxBytes: maxSetBytes, Keep: keepVersions,
		Decode: func(ctx context.Context, version uint64, data []byte) (*Set, error) {
			o, err := decode(ctx, data, filter)
			if err != nil {
				return nil, err
			}
			if o.Tenant != tenantID || o.Version != version {
				return nil, errkind.New(errkind.Corrupt,
					"rules file in the bucket contains version %d of the rules of tenant %s, but its path has a "+
						"different version or tenant", o.Version, o.Tenant)
			}
			return &o.Set, nil
		},
	}
}
