package rulestore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestStoredRulesAreVisibleToOtherStores(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	a, b := newStore(bkt), newStore(bkt)
	var notified []uint64
	a.OnChange(func(id string, version uint64) {
		require.Equal(t, "t", id)
		notified = append(notified, version)
	})
	none, err := b.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, &Set{Tenant: "t"}, none)
	store(t, a, "t", group("z", "1", "up"))
	store(t, a, "t", group("a", "2", "up"))
	written := store(t, a, "t", group("a", "1", "up"))
	require.Equal(t, []uint64{1, 2, 3}, notified)

	got, err := b.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, []string{"a/2", "a/1", "z/1"}, names(got), "sorted by namespace, then in insertion order")
	require.Equal(t, written.Groups, got.Groups)
	require.Positive(t, got.Groups[0].ChangedAt)
	before := len(bkt.Ops())
	again, err := b.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Same(t, got, again)
	require.Len(t, bkt.Ops(), before+1, "only a listing is needed")

	same, err := b.Update(t.Context(), "t", func(g []Group) ([]Group, error) { return g, nil })
	require.NoError(t, err)
	require.Same(t, got, same, "an unchanged set must not create a version")
	require.NoError(t, b.DeleteTenant(t.Context(), "t"))
	got, err = a.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, uint64(4), got.Version)
	require.Empty(t, got.Groups)
	errChange := errors.New("no")
	_, err = a.Update(t.Context(), "t", func([]Group) ([]Group, error) { return nil, errChange })
	require.Equal(t, errChange, err)
	_, err = a.Get(t.Context(), "../t")
	require.Equal(t, errkind.Invalid, errkind.Of(err))
}

func TestConcurrentWritersLoseNothing(t *testing.T) {
	bkt := bucket.NewInMemory()
	const writers, each = 8, 5
	var wg sync.WaitGroup
	shared := newStore(bkt)
	for w := range writers {
		s := shared
		if w%2 == 0 {
			s = newStore(bkt)
		}
		wg.Go(func() {
			for i := range each {
				_, err := s.Update(t.Context(), "t", addGroup(group(fmt.Sprint(w), fmt.Sprint(i), "up")))
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	set, err := newStore(bkt).Get(t.Context(), "t")
	require.NoError(t, err)
	require.Len(t, set.Groups, writers*each)
	require.Empty(t, shared.queues)
}

// Waiting updates must be written as one version, each with its own result. Canceling one caller
// must not fail the remaining updates.
func TestWaitingUpdatesAreBatched(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		inner := bucket.NewInMemory()
		bkt := faultbucket.New(t, inner, faultbucket.On("List", faultbucket.Stall))
		s := newStore(bkt)
		cancelable, cancel := context.WithCancel(t.Context())
		canceled := make(chan error, 2)
		update := func(ctx context.Context, change func([]Group) ([]Group, error), done chan error) {
			go func() {
				_, err := s.Update(ctx, "t", change)
				done <- err
			}()
			synctest.Wait()
		}
		update(cancelable, addGroup(group("n", "first", "up")), canceled) // This update stalls in the bucket listing.
		errChange := errors.New("no")
		rejected, done := make(chan error, 1), make(chan error, 3)
		for i := range 3 {
			update(t.Context(), addGroup(group("n", fmt.Sprint(i), "up")), done)
		}
		update(t.Context(), func([]Group) ([]Group, error) { return nil, errChange }, rejected)
		update(cancelable, addGroup(group("n", "last", "up")), canceled)
		bkt.SetPlan(nil)
		cancel()
		for range 2 {
			require.ErrorIs(t, <-canceled, context.Canceled)
		}
		for range 3 {
			require.NoError(t, <-done)
		}
		require.Equal(t, errChange, <-rejected)
		set, err := newStore(inner).Get(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, uint64(1), set.Version)
		require.Subset(t, names(set), []string{"n/0", "n/1", "n/2"})
		synctest.Wait()
		require.Empty(t, s.queues)
	})
}

// TestFaultsAtEachStep injects a fault into each bucket operation in turn. An acknowledged change
// must be stored, a failed change must be stored at most once, and no reader may see an empty set
// of rules.
func TestFaultsAtEachStep(t *testing.T) {
	for _, fault := range []faultbucket.Fault{
		faultbucket.Before, faultbucket.After, faultbucket.Truncate, faultbucket.BreakOff, faultbucket.Flip,
	} {
		for n, more := 0, true; more; n++ {
			inner := bucket.NewInMemory()
			store(t, newStore(inner), "t", group("n", "first", "up"))
			bkt := faultbucket.New(t, inner, faultbucket.At(n, fault)).AllowUnusedPlans()
			s := newStore(bkt)
			_, err := s.Update(t.Context(), "t", addGroup(group("n", "second", "up")))
			more = len(bkt.Ops()) > n
			readBucket := faultbucket.New(t, inner, faultbucket.At(n, fault)).AllowUnusedPlans()
			known, getErr := newStore(readBucket).Get(t.Context(), "t")
			if getErr == nil {
				require.NotEmpty(t, known.Groups, "%s at %d", fault, n)
			}
			set, readErr := newStore(inner).Get(t.Context(), "t")
			require.NoError(t, readErr)
			if err != nil {
				require.Equal(t, errkind.Unavailable, errkind.Of(err), "%s at %d: %v", fault, n, err)
				require.Subset(t, []string{"n/first", "n/second"}, names(set))
				continue
			}
			require.Equal(t, []string{"n/first", "n/second"}, names(set), "%s at %d", fault, n)
		}
	}
}

func TestUnavailableBucketReturnsLastKnownRules(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	s := newStore(bkt)
	written := store(t, s, "t", group("n", "g", "up"))
	bkt.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
	known, err := s.Get(t.Context(), "t")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Same(t, written, known)
	known, err = newStore(bkt).Get(t.Context(), "t")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Nil(t, known)
	_, err = s.Update(t.Context(), "t", addGroup(group("n", "h", "up")))
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

func TestCorruptRulesAreNotTreatedAsEmpty(t *testing.T) {
	bkt := bucket.NewInMemory()
	s := newStore(bkt)
	store(t, s, "t", group("n", "g", "up"))
	key := versions.Key(tenantPrefix("t"), 2)
	for _, data := range []string{"", "x", buckettest.Get(t, bkt, versions.Key(tenantPrefix("t"), 1))} {
		buckettest.Put(t, bkt, key, data)
		_, err := s.Get(t.Context(), "t")
		require.Equal(t, errkind.Corrupt, errkind.Of(err), "%.10q", data)
		require.ErrorContains(t, err, key)
	}
	require.NoError(t, bkt.Delete(t.Context(), key))
	set, err := s.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, []string{"n/g"}, names(set), "the previous version applies again")

	newer, err := encode(t.Context(), object{WriteID: "x", Set: Set{Tenant: "t", Version: 2}})
	require.NoError(t, err)
	plain, err := decompress(newer, maxSetBytes)
	require.NoError(t, err)
	newer, err = compress([]byte(strings.Replace(string(plain), `"format":2`, `"format":3`, 1)))
	require.NoError(t, err)
	_, err = decode(t.Context(), newer, keepAll)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "newer release")
}

// A Store that has written a version or was notified of it must not return an older version. An
// announced version that does not exist is forgotten.
func TestStaleListing(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	a, b := newStore(bkt), newStore(bkt)
	store(t, a, "t", group("n", "1", "up"))
	_, err := b.Get(t.Context(), "t")
	require.NoError(t, err)
	bkt.DelayListings(9)
	store(t, a, "t", group("n", "2", "up"))
	b.NoteVersion("t", 2)
	for _, s := range []*Store{a, b} {
		set, err := s.Get(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, uint64(2), set.Version)
		sets, err := s.Sets(t.Context())
		require.NoError(t, err)
		require.Same(t, set, sets["t"])
	}
	b.NoteVersion("t", 7)
	b.NoteVersion("never", 1)
	b.NoteVersion("../x", 1)
	set, err := b.Get(t.Context(), "t")
	require.NoError(t, err)
	require.Equal(t, uint64(2), set.Version)
	require.Equal(t, map[string]uint64{"never": 1}, b.announced)
	sets, err := b.Sets(t.Context())
	require.NoError(t, err)
	require.Len(t, sets, 1)
	require.Empty(t, b.announced)
}

// A writer pauses between its listing and its upload, and then writes a version number that has
// been used and pruned in the meantime.
func TestPausedWriterRetriesPrunedVersion(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt := bucket.NewInMemory()
		fast, slow := newStore(bkt), newStore(bkt)
		store(t, fast, "t", group("n", "0", "up"))
		calls := 0
		set, err := slow.Update(t.Context(), "t", func(groups []Group) ([]Group, error) {
			if calls++; calls == 1 {
				for i := range 6 {
					time.Sleep(time.Hour)
					store(t, fast, "t", group("n", fmt.Sprint(i+1), "up"))
				}
				list, err := versions.List(t.Context(), bkt, tenantPrefix("t"))
				require.NoError(t, err)
				require.Greater(t, list[0].Number, uint64(2))
			}
			return append(groups, group("n", "slow", "up")), nil
		})
		require.NoError(t, err)
		require.Equal(t, 2, calls)
		require.Equal(t, uint64(8), set.Version)
		require.Len(t, set.Groups, 8)
		require.NotContains(t, buckettest.Keys(t, bkt, tenantPrefix("t"), true), versions.Key(tenantPrefix("t"), 2))
	})
}

// A write must succeed even if other writers have already built later versions on top of it.
func TestWriteSucceedsIfSupersededImmediately(t *testing.T) {
	for _, others := range [][]string{{"n/a"}, {"n/a", "n/b"}} {
		inner, lists := bucket.NewInMemory(), 0
		bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
			if op.Method == "List" {
				if lists++; lists == 3 { // The third listing follows the upload.
					for _, name := range others {
						store(t, newStore(inner), "t", group("n", path.Base(name), "up"))
					}
					return faultbucket.Custom
				}
			}
			return faultbucket.None
		})
		require.Equal(t, uint64(1), store(t, newStore(bkt), "t", group("n", "own", "up")).Version)
		set, err := newStore(inner).Get(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, append([]string{"n/own"}, others...), names(set))
	}
}

// A purge frees all numbers at once. The version of a late writer has the purged rules, and must not stay.
func TestLateWriterDoesNotRestorePurgedRules(t *testing.T) {
	bkt := bucket.NewInMemory()
	fast := newStore(bkt)
	store(t, fast, "t", group("n", "secret", "up"))
	purge := sync.OnceFunc(func() {
		store(t, fast, "t", group("n", "other", "up"))
		require.NoError(t, fast.Purge(t.Context(), "t"))
	})
	set, err := newStore(bkt).Update(t.Context(), "t", func(groups []Group) ([]Group, error) {
		purge()
		return append(groups, group("n", "late", "up")), nil
	})
	require.NoError(t, err)
	require.Equal(t, []string{"n/late"}, names(set))
	require.NotContains(t, buckettest.Keys(t, bkt, tenantPrefix("t"), true), versions.Key(tenantPrefix("t"), 2))
}

func TestLimits(t *testing.T) {
	v := tenant.DefaultValues()
	v.MaxRuleGroupsPerTenant, v.MaxRulesPerRuleGroup = 2, 1
	bkt := bucket.NewInMemory()
	unlimited, s := newStore(bkt), newStore(bkt)
	s.limits = tenant.StaticLimits(v)
	store(t, s, "t", group("n", "1", "up"))
	_, err := s.Update(t.Context(), "t", addGroup(group("n", "2", "up", "up")))
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))
	require.EqualError(t, err,
		`rule group "2" would have 2 rules, but the limit for tenant t is 1 (max_rules_per_rule_group); `+
			tenant.RaiseHint)
	store(t, unlimited, "t", group("n", "2", "up", "up"))
	_, err = s.Update(t.Context(), "t", addGroup(group("n", "3", "up")))
	require.EqualError(t, err,
		"tenant t would have 3 rule groups, which exceeds the limit of 2 (max_rule_groups_per_tenant); "+
			tenant.RaiseHint)
	store(t, unlimited, "t", group("n", "3", "up"))
	_, err = s.Update(t.Context(), "t", func(groups []Group) ([]Group, error) {
		groups[0].Interval = model.Duration(time.Hour)
		return groups, nil
	})
	require.NoError(t, err, "existing groups above the limit must remain editable")

	huge := group("n", "huge", strings.Repeat("x", maxSetBytes))
	_, err = s.Update(t.Context(), "u", addGroup(huge))
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))
}

func TestDeletedTenant(t *testing.T) {
	bkt := bucket.NewInMemory()
	s := newStore(bkt)
	for i := range 3 {
		store(t, s, "t", group("n", fmt.Sprint(i), "up"))
	}
	mark := tenantdeletion.Mark{DeletionTime: 1}
	require.NoError(t, tenantdeletion.WriteMark(t.Context(), bkt, "t", mark))
	_, err := s.Update(t.Context(), "t", addGroup(group("n", "g", "up")))
	require.Equal(t, errkind.Gone, errkind.Of(err))
	hidden, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Equal(t, map[string]*Set{"t": {Tenant: "t", Version: 3}}, hidden)
	again, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Same(t, hidden["t"], again["t"])

	require.NoError(t, tenantdeletion.RemoveMark(t.Context(), bkt, "t"))
	back, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Len(t, back["t"].Groups, 3)

	for range 2 {
		require.NoError(t, s.Purge(t.Context(), "t"))
		require.Equal(t, []string{versions.Key(tenantPrefix("t"), 4)}, buckettest.Keys(t, bkt, tenantPrefix("t"), true))
	}
	mark.FinishedTime = 2
	require.NoError(t, tenantdeletion.WriteMark(t.Context(), bkt, "t", mark))
	require.Equal(t, uint64(5), store(t, s, "t", group("n", "new", "up")).Version)

	buckettest.Put(t, bkt, versions.Key(tenantPrefix("t"), 6), "corrupt")
	require.NoError(t, s.Purge(t.Context(), "t"))
	require.Equal(t, []string{versions.Key(tenantPrefix("t"), 7)}, buckettest.Keys(t, bkt, tenantPrefix("t"), true))
	require.NoError(t, s.Purge(t.Context(), "unknown"))
	require.Empty(t, buckettest.Keys(t, bkt, tenantPrefix("unknown"), true))
}

func TestSets(t *testing.T) {
	bkt, dir := faultbucket.New(t, bucket.NewInMemory(), nil), t.TempDir()
	writer, s := newStore(bkt), newStore(bkt)
	s.EnableLocalCache(filepath.Join(dir, "ruler"))
	sets, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Empty(t, sets)
	for _, id := range []string{"a", "b", "c"} {
		store(t, writer, id, group("n", id, "up"))
	}
	buckettest.Put(t, bkt, Prefix+"not a tenant/00000000000000000001", "x")
	buckettest.Put(t, bkt, Prefix+"a/other", "x")
	first, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Len(t, first, 3)
	store(t, writer, "b", group("n", "more", "up"))
	before := len(bkt.Ops())
	second, err := s.Sets(t.Context())
	require.NoError(t, err)
	require.Len(t, bkt.Ops(), before+3, "expected two listings and one read of the changed tenant")
	require.Same(t, first["a"], second["a"])
	require.Len(t, second["b"].Groups, 2)

	corruptKey := versions.Key(tenantPrefix("c"), 2)
	buckettest.Put(t, bkt, corruptKey, "x")
	store(t, writer, "a", group("n", "more", "up"))
	third, err := s.Sets(t.Context())
	require.ErrorContains(t, err, corruptKey)
	require.Same(t, second["c"], third["c"], "the tenant with a corrupt version keeps its previous rules")
	require.Len(t, third["a"].Groups, 2, "other tenants are still updated")
	require.NoError(t, bkt.Delete(t.Context(), corruptKey))

	bkt.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
	fourth, err := s.Sets(t.Context())
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Equal(t, third, fourth)

	restarted := newStore(bkt)
	restarted.EnableLocalCache(filepath.Join(dir, "ruler"))
	cached, err := restarted.Sets(t.Context())
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.Len(t, cached, 3)
	require.Equal(t, third["a"].Groups, cached["a"].Groups)
	bkt.SetPlan(nil)
	fresh, err := restarted.Sets(t.Context())
	require.NoError(t, err)
	for id := range cached {
		require.Same(t, cached[id], fresh[id])
	}

	require.NoError(t, os.WriteFile(filepath.Join(dir, "ruler", "rules.zst"), []byte("x"), 0o600))
	bkt.SetPlan(func(faultbucket.Op) faultbucket.Fault { return faultbucket.Before })
	restarted = newStore(bkt)
	restarted.EnableLocalCache(filepath.Join(dir, "ruler"))
	cached, err = restarted.Sets(t.Context())
	require.Error(t, err)
	require.Empty(t, cached)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	restarted.polls.lock <- struct{}{}
	_, err = restarted.Sets(canceled)
	require.ErrorIs(t, err, context.Canceled)
}

// Stored groups can have the field first_version, which has no meaning.
func TestGroupWithFirstVersionOpens(t *testing.T) {
	var g Group
	require.NoError(t, g.UnmarshalJSON([]byte(`{"namespace":"n","changed_at":5,"first_version":true,"name":"g"}`)))
	require.Equal(t, Group{Namespace: "n", ChangedAt: 5, RuleGroup: rulefmt.RuleGroup{Name: "g"}}, g)
}

// The stored JSON format must stay stable, because later releases read it.
func TestStoredFormat(t *testing.T) {
	offset := model.Duration(0)
	g := Group{Namespace: "n", ChangedAt: 5, RuleGroup: rulefmt.RuleGroup{
		Name:        "g",
		Interval:    model.Duration(time.Minute),
		QueryOffset: &offset,
		Limit:       3,
		Labels:      map[string]string{"a": "b"},
		Rules: []rulefmt.Rule{
			{Record: "r", Expr: "up"},
			{
				Alert:         "A",
				Expr:          "up == 0",
				For:           model.Duration(90 * time.Second),
				KeepFiringFor: model.Duration(time.Hour),
				Labels:        map[string]string{"severity": "page"},
				Annotations:   map[string]string{"summary": "é \n{{ $value }}"},
			},
		},
	}}
	data, err := g.MarshalJSON()
	require.NoError(t, err)
	require.JSONEq(t,
		`{"namespace":"n","changed_at":5,"name":"g","interval":"1m","query_offset":"0s",`+
			`"limit":3,"labels":{"a":"b"},`+
			`"rules":[{"record":"r","expr":"up"},{"alert":"A","expr":"up == 0","for":"1m30s","keep_firing_for":"1h",`+
			`"labels":{"severity":"page"},"annotations":{"summary":"é \n{{ $value }}"}}]}`, string(data))
	var got Group
	require.NoError(t, got.UnmarshalJSON(data))
	require.Equal(t, g, got)
	require.Error(t, got.UnmarshalJSON([]byte("[]")))
}

func TestInventedTenantsCannotStoreRulesWithoutBound(t *testing.T) {
	s := newStore(faultbucket.New(t, bucket.NewInMemory(), nil))
	s.maxTenants = 2
	for _, id := range []string{"a", "a", "b", "b"} {
		store(t, s, id, group("n", fmt.Sprint(len(s.known), id), "up"))
	}
	_, err := s.Update(t.Context(), "c", func([]Group) ([]Group, error) { return []Group{group("n", "g", "up")}, nil })
	require.ErrorContains(t, err, "limit of 2 tenants")
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))
	store(t, s, "a", group("n", "another", "up"))
}
