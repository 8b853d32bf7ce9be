package ingester

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/tenant"
)

// metadataBucket counts the listings of metric metadata, with which every save begins.
type metadataBucket struct {
	bucket.Bucket

	listings atomic.Int64
	down     atomic.Bool
}

func (b *metadataBucket) List(ctx context.Context, prefix string, all bool, fn func(bucket.Object) error) error {
	if strings.HasPrefix(prefix, "~duramen/metadata/") {
		if b.listings.Add(1); b.down.Load() {
			return errors.New("bucket is down")
		}
	}
	return b.Bucket.List(ctx, prefix, all, fn)
}

func newMetadataFixture(t *testing.T) (*fixture, *metadataBucket) {
	f := newStoppedFixture(t)
	bkt := &metadataBucket{Bucket: f.bkt}
	f.bkt = bkt
	f.start()
	return f, bkt
}

// passTime advances the clock, and runs the periodic work that concerns metadata.
func (f *fixture) passTime(d time.Duration) {
	f.clock.advance(d)
	f.housekeep(f.t.Context())
	f.maintenance.saveMetadata(f.t.Context())
}

// savedMetadata returns the metadata of tenant "a" in the bucket, in the form "family help".
func (f *fixture) savedMetadata() (found []string) {
	f.t.Helper()
	entries, err := f.maintenance.storedMetadata.Load(f.t.Context(), "a")
	require.NoError(f.t, err)
	for _, e := range entries {
		found = append(found, e.Family+" "+e.Help)
	}
	return found
}

func TestUnchangedMetadataCostsNoRequests(t *testing.T) {
	f, bkt := newMetadataFixture(t)
	sendFor := func(d time.Duration) (listings int64) {
		bkt.listings.Store(0)
		for i := range d / (20 * time.Minute) {
			// Two targets have different help texts for y.
			f.pushMetadata("x", "one", "y", []string{"one", "two"}[i%2])
			f.passTime(20 * time.Minute)
		}
		return bkt.listings.Load()
	}
	require.Positive(t, sendFor(2*time.Hour))
	require.Zero(t, sendFor(5*24*time.Hour))

	f.limits.change(func(l *tenant.Limits) { l.RetentionPeriod = 24 * time.Hour })
	require.EqualValues(t, 5, sendFor(5*24*time.Hour), "one refresh per day")
	require.Len(t, f.savedMetadata(), 2, "active metrics must not expire")
}

func TestChangedHelpReplacesSavedHelp(t *testing.T) {
	f, _ := newMetadataFixture(t)
	for _, help := range []string{"one", "two"} {
		f.pushMetadata("x", help)
		f.passTime(time.Minute)
		require.Equal(t, []string{"x " + help}, f.savedMetadata())
	}

	f.pushMetadata("x", "one")
	f.passTime(time.Hour)
	require.Equal(t, []string{"x one"}, f.savedMetadata(), "a reverted help text")
	require.Equal(t, []string{"x one"}, f.readMetadata(""))
}

func TestOldMetadataMakesRoomAtLimit(t *testing.T) {
	f, _ := newMetadataFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.MaxMetadataPerUser = 2 })
	f.pushMetadata("old", "one")
	for range 4 {
		f.pushMetadata("active", "one", "new", "one")
		f.passTime(25 * time.Minute)
	}
	require.Equal(t, []string{"active one", "new one"}, f.readMetadata(""))
	require.Equal(t, []string{"active one", "new one"}, f.savedMetadata())
}

func TestMetadataIsKeptUntilBucketReturns(t *testing.T) {
	f, bkt := newMetadataFixture(t)
	bkt.down.Store(true)
	f.pushMetadata("x", "one")
	f.passTime(72 * time.Hour)
	f.passTime(time.Minute)
	require.Error(t, f.CheckMetadata())
	require.Positive(t, testutil.ToFloat64(f.metrics.metadataFailures))

	bkt.down.Store(false)
	f.passTime(time.Minute)
	require.NoError(t, f.CheckMetadata())
	require.Equal(t, []string{"x one"}, f.savedMetadata())
	f.passTime(time.Minute)
	require.Empty(t, f.readMetadata(""), "the memory must be freed")
}
