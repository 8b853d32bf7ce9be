package rulestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// readConcurrency is the maximum number of tenants whose rules are read from the bucket
// concurrently.
const readConcurrency = 16

// pollState holds the data that Store.Sets keeps from one poll of the bucket to the next, mainly
// the last known rules of each tenant.
type pollState struct {
	lock      chan struct{} // serializes calls to Sets
	marks     *tenantdeletion.MarkCache
	cachePath string          // path of the local cache file; empty if caching is disabled
	saved     map[string]*Set // content of the cache file
	last      map[string]*Set // result of the last poll; never modified
}

// EnableLocalCache makes the Store keep a copy of the latest rules in the directory dir. If the
// bucket is unavailable after a restart, [Store.Sets] returns that copy. It does the same for a tenant
// whose rules the bucket has lost. EnableLocalCache must be called before any other method.
func (s *Store) EnableLocalCache(dir string) { s.polls.cachePath = filepath.Join(dir, "rules.zst") }

// Sets returns the latest rule groups of each tenant, keyed by tenant ID. It implements
// ruler.Source. If all rules of a tenant were removed, or the tenant is being deleted, its Set has
// no groups.
//
// A call lists the bucket twice, or once if no tenant has rules. It also reads each version of a
// tenant's rules that it has not seen before.
func (s *Store) Sets(ctx context.Context) (map[string]*Set, error) {
	p := &s.polls
	select {
	case p.lock <- struct{}{}:
		defer func() { <-p.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if p.last == nil {
		p.last = s.loadCache(ctx)
	}
	sets, err := s.poll(ctx)
	if err != nil {
		err = fmt.Errorf("failed to poll rules from the bucket: %w", err)
	}
	if sets == nil {
		return maps.Clone(p.last), err
	}

	p.last = sets
	if p.cachePath != "" && !maps.Equal(sets, p.saved) {
		if err := saveCache(ctx, p.cachePath, sets); err != nil {
			s.log.Warn("failed to cache rules on local disk, a restart during a bucket outage would use older rules",
				"err", err)
		} else {
			p.saved = sets
		}
	}
	return maps.Clone(sets), err
}

// poll reads the latest rules of all tenants from the bucket, and returns them by tenant ID. If the
// bucket cannot be listed, the map is nil. If reading fails only for some tenants, these tenants
// keep their previous rules in the map, and the error names them.
func (s *Store) poll(ctx context.Context) (map[string]*Set, error) {
	newest := s.announcedTenants()
	for id, previous := range s.polls.last {
		if len(previous.Groups) > 0 {
			newest[id] = versions.Version{} // The listing replaces this, unless the bucket has lost the rules.
		}
	}
	err := s.bkt.List(ctx, Prefix, true, func(o bucket.Object) error {
		id, _, _ := strings.Cut(strings.TrimPrefix(o.Key, Prefix), "/")
		if version, ok := versions.ParseKey(tenantPrefix(id), o.Key); ok && tenant.ValidateID(id) == nil {
			// Keys are listed in ascending order.
			newest[id] = versions.Version{Number: version, Written: o.LastModified, Bytes: o.Size}
		}
		return nil
	})
	if err != nil {
		return nil, errkind.Transient(err)
	}
	if len(newest) == 0 {
		return map[string]*Set{}, nil
	}

	marks, err := s.polls.marks.Refresh(ctx)
	if err != nil {
		return nil, err
	}

	var mu sync.Mutex
	var errs []error
	var lost []string
	sets := make(map[string]*Set, len(newest))
	var g errgroup.Group
	g.SetLimit(readConcurrency)
	for id, listed := range newest {
		previous := s.polls.last[id]
		if mark, marked := marks[id]; marked && !mark.Finished() {
			if previous == nil || len(previous.Groups) > 0 {
				previous = &Set{Tenant: id, Version: listed.Number}
			}
			mu.Lock()
			sets[id] = previous
			mu.Unlock()
			continue
		}
		g.Go(func() error {
			set, err := s.newestOf(ctx, id, listed)
			if errors.Is(err, versions.ErrAbsent) { // The listed version has been replaced in the meantime.
				set, err = s.newest(ctx, id)
			}
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs = append(errs, fmt.Errorf("tenant %s: %w", id, err))
				set = previous
			} else if set.Version == 0 && s.polls.isLost(previous, marks[id]) {
				lost = append(lost, id)
				set = previous
			}
			if set != nil && set.Version > 0 {
				sets[id] = set
			}
			return nil
		})
	}
	_ = g.Wait() // The errors are collected in errs.
	s.noteLost(lost)
	return sets, errors.Join(errs...)
}

// announcedTenants returns the tenants for which another process has reported a rule change. The
// result maps each tenant ID to a placeholder, which the caller replaces with the latest version of
// the tenant's rules.
func (s *Store) announcedTenants() map[string]versions.Version {
	s.mu.Lock()
	defer s.mu.Unlock()
	newest := make(map[string]versions.Version, len(s.announced))
	for id := range s.announced {
		newest[id] = versions.Version{}
	}
	return newest
}

// loadCache reads the rules that were saved in the local cache file before the last restart. It
// returns nil if the file is missing or unreadable.
func (s *Store) loadCache(ctx context.Context) map[string]*Set {
	if s.polls.cachePath == "" {
		return nil
	}

	var sets []*Set
	reserved := map[string]*memaccount.Charge{}
	defer func() {
		for _, charge := range reserved {
			charge.Release()
		}
	}()
	data, err := os.ReadFile(s.polls.cachePath)
	if err == nil {
		sets, err = decodeCache(ctx, data, func(id string) groupFilter {
			reserved[id] = cmp.Or(reserved[id], new(s.accounts.NewCharge(id, memaccount.Rules)))
			return s.keepFitting(id, s.newestKnown(id), reserved[id])
		})
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			s.log.Warn("failed to read rules from the local cache file", "file", s.polls.cachePath, "err", err)
		}
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	loaded := map[string]*Set{}
	for _, set := range sets {
		loaded[set.Tenant] = cmp.Or(s.known[set.Tenant], set)
		if s.known[set.Tenant] == nil {
			s.cached[set.Tenant] = set
			held, _ := definitionBytes(set.Groups)
			s.setCharge(set.Tenant, held)
		}
	}
	return loaded
}

func saveCache(ctx context.Context, name string, sets map[string]*Set) error {
	data, err := encodeCache(ctx, sets)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(name), 0o777)
	}
	if err != nil {
		return err
	}
	return fsutil.WriteFile(name, data)
}
