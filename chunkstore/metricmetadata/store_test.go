package metricmetadata

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faultbucket"
)

const day = 24 * time.Hour

// fixture is the bucket, the limits and the clock of a Store.
type fixture struct {
	bucket.Bucket

	t         *testing.T
	store     *Store
	now       time.Time
	limit     int
	retention time.Duration
	beforePut func()
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Bucket: bucket.NewInMemory(), t: t, now: time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC), limit: 100}
	f.store = New(f, f, f.clock, slog.New(slog.DiscardHandler))
	return f
}

func (f *fixture) clock() time.Time { return f.now }
func (f *fixture) For(string) *tenant.Limits {
	return &tenant.Limits{Values: tenant.Values{MaxMetadataPerUser: f.limit}, RetentionPeriod: f.retention}
}
func (f *fixture) keys() []string { return buckettest.Keys(f.t, f, prefix, true) }

func (f *fixture) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	if f.beforePut != nil {
		f.beforePut()
	}
	return f.Bucket.Put(ctx, key, r, size)
}

// save saves an entry of tenant "a" that was received at the given offset from now.
func (f *fixture) save(family, help string, offset time.Duration) error {
	e := Entry{ingesterapi.Metadata{Family: family, Help: help}, f.now.Add(offset).UnixMilli()}
	return f.store.Save(f.t.Context(), "a", []Entry{e})
}

func (f *fixture) load() (found []string) {
	f.t.Helper()
	entries, err := f.store.Load(f.t.Context(), "a")
	require.NoError(f.t, err)
	for _, e := range entries {
		found = append(found, e.Family+" "+e.Help)
	}
	return found
}

func TestLatestEntryWins(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.save("x", "old", -time.Minute))
	require.NoError(t, f.save("x", "new", 0))
	require.NoError(t, f.save("x", "old", -time.Second), "a slow replica")
	require.Equal(t, []string{"x new"}, f.load())
	require.Len(t, f.keys(), 1)

	require.NoError(t, f.save("x", "wrong clock", 1000*day))
	require.NoError(t, f.save("x", "corrected", 0))
	require.Equal(t, []string{"x corrected"}, f.load())
}

func TestUnchangedEntryIsWrittenOnlyToPreventExpiry(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.save("x", "one", 0))
	first := f.keys()
	f.now = f.now.Add(9 * day)
	for _, f.retention = range []time.Duration{0, 80 * day} {
		require.NoError(t, f.save("x", "one", 0))
		require.Equal(t, first, f.keys())
	}

	f.now = f.now.Add(2 * day)
	require.NoError(t, f.save("x", "one", 0))
	f.now = f.now.Add(101 * day)
	require.Equal(t, []string{"x one"}, f.load())
	f.now = f.now.Add(time.Second)
	require.Empty(t, f.load())

	require.NoError(t, f.save("y", "one", 0))
	f.retention = 0
	require.Equal(t, []string{"y one"}, f.load(), "a save must remove expired entries from the bucket")
}

func TestNewFamiliesReplaceOldestAtLimit(t *testing.T) {
	f := newFixture(t)
	f.limit = 2
	for _, family := range []string{"x", "y", "z"} {
		f.now = f.now.Add(time.Second)
		require.NoError(t, f.save(family, "one", 0))
	}
	f.limit = 100
	require.Equal(t, []string{"z one", "y one"}, f.load())
}

func TestConcurrentWritersLoseNothing(t *testing.T) {
	f := newFixture(t)
	var writers errgroup.Group
	for i := range 50 {
		writers.Go(func() error { return f.save(fmt.Sprint(i), "one", 0) })
	}
	require.NoError(t, writers.Wait())
	require.NoError(t, f.save("last", "one", 0))
	require.Len(t, f.load(), 51)
	require.Len(t, f.keys(), 1)
}

func TestCorruptObjectIsReplaced(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.save("x", "one", 0))
	buckettest.Put(t, f, prefix+"a/corrupt", "garbage")
	require.Equal(t, []string{"x one"}, f.load())
	require.NoError(t, f.save("x", "one", 0))
	require.Len(t, f.keys(), 1)
}

func TestTenantDeletionDuringSaveLeavesNothing(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.save("x", "one", 0))
	f.beforePut = func() {
		log := slog.New(slog.DiscardHandler)
		owner := manifest.NewOwner(f.Bucket, f.clock, log, nil)
		_, err := owner.MarkTenantDeleted(t.Context(), "a", 0)
		require.NoError(t, err)
		_, err = tenantdeletion.Purge(t.Context(), f.Bucket, owner, "a", f.now, nil, log)
		require.NoError(t, err)
	}
	require.ErrorIs(t, f.save("y", "one", 0), objectset.ErrTenantDeleted)
	require.Empty(t, f.keys())

	f.beforePut = nil
	require.NoError(t, f.save("y", "of the deleted tenant", -time.Second))
	require.NoError(t, f.save("z", "of the new tenant", time.Second))
	require.Equal(t, []string{"z of the new tenant"}, f.load())
}

func TestStoredMetadataIsBoundedInBytes(t *testing.T) {
	for char, want := range map[string]int{"x": 100, "<": 20, "\x00": 20} {
		f, text := newFixture(t), strings.Repeat(char, 1000)
		var entries []Entry
		for n := range f.limit {
			m := ingesterapi.Metadata{Family: fmt.Sprint(text, n), Help: text}
			entries = append(entries, Entry{m, f.now.UnixMilli()})
		}
		require.NoError(t, f.store.Save(t.Context(), "a", entries))
		loaded, err := f.store.Load(t.Context(), "a")
		require.NoError(t, err)
		require.Len(t, loaded, want)

		f.store.Accounts = memaccount.New(memaccount.Config{DefaultLimit: 1 << 18}, slog.New(slog.DiscardHandler), nil)
		_, err = f.store.Load(t.Context(), "a")
		require.ErrorIs(t, err, memaccount.ErrExhausted)
		require.NoError(t, f.store.Save(t.Context(), "a", entries))
		require.Empty(t, f.store.Accounts.Usage("a"))
	}
}

func TestFaultyReadDoesNotDeleteMetadata(t *testing.T) {
	for name, wrap := range map[string]func(bucket.Bucket) bucket.Bucket{
		"same byte": func(b bucket.Bucket) bucket.Bucket {
			return &faultbucket.Distorted{Bucket: b, Change: faultbucket.FlipInObject(30)}
		},
		"no checksums": func(b bucket.Bucket) bucket.Bucket {
			return &faultbucket.Distorted{Bucket: b, Change: faultbucket.FlipInResponse(30), NoChecksums: true}
		},
		"not found": func(b bucket.Bucket) bucket.Bucket {
			return faultbucket.New(t, b, faultbucket.On("Get", faultbucket.Missing))
		},
	} {
		f := newFixture(t)
		require.NoError(t, f.save("x", "old", 0))
		healthy := f.Bucket
		f.Bucket = wrap(healthy)
		if err := f.save("y", "new", 0); err != nil {
			require.ErrorIs(t, err, bucket.ErrUnconfirmed, name)
		}
		f.Bucket = healthy
		require.Contains(t, f.load(), "x old", name)
	}
}
