package ingester

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// pushMetadata pushes metadata for tenant "a". The arguments are pairs of family name and help
// text.
func (f *fixture) pushMetadata(familyHelp ...string) {
	f.t.Helper()
	b := &batch{}
	for i := 0; i < len(familyHelp); i += 2 {
		b.Metadata = append(b.Metadata,
			ingesterapi.Metadata{Family: familyHelp[i], Type: "counter", Help: familyHelp[i+1]})
	}
	f.push(b)
}

// readMetadata returns the metadata of tenant "a" as strings of the form "family help".
func (f *fixture) readMetadata(family string) []string {
	f.t.Helper()
	found, err := f.Metadata(context.Background(), "a", family)
	require.NoError(f.t, err)
	var out []string
	for _, m := range found {
		out = append(out, m.Family+" "+m.Help)
	}
	return out
}

// TestMetadata checks that all variants of a family's metadata are returned, latest first, until
// they expire.
func TestMetadata(t *testing.T) {
	f := newFixture(t)
	f.pushMetadata("y", "one", "x", "one")
	f.pushMetadata("x", "two")
	require.Equal(t, []string{"x two", "x one", "y one"}, f.readMetadata(""))
	f.pushMetadata("x", "one")
	require.Equal(t, []string{"x one", "x two"}, f.readMetadata("x"))
	require.Empty(t, f.readMetadata("z"))

	f.clock.advance(time.Hour)
	f.pushMetadata("x", "two", "x", "three")
	f.clock.advance(time.Millisecond)
	f.pushMetadata("x", "three")
	require.Equal(t, []string{"x three", "x two", "y one"}, f.readMetadata(""),
		"the only entry of a family must not expire")

	for i := range 8 {
		f.pushMetadata("x", fmt.Sprint(i))
	}
	require.Equal(t, []string{"x 7", "x 6", "x 5", "x 4"}, f.readMetadata("x"))
}

func TestMetadataLimit(t *testing.T) {
	f := newFixture(t)
	f.pushMetadata("x", "one")
	f.limits.change(func(l *tenant.Limits) { l.MaxMetadataPerUser = 1 })
	f.pushMetadata("x", "two", "y", "one")
	require.Equal(t, []string{"x two", "x one"}, f.readMetadata(""))
	require.Equal(t, 1.0, testutil.ToFloat64(f.metrics.metadataDropped))
}

func TestMetadataIsPerTenantAndDroppedOnClose(t *testing.T) {
	f := newFixture(t)
	f.pushMetadata("x", "one")
	found, err := f.Metadata(t.Context(), "b", "")
	require.NoError(t, err)
	require.Empty(t, found)

	f.closeTenant()
	require.Empty(t, f.readMetadata(""))
	require.Equal(t, tenantClosed, f.tenants.byID["a"].currentState(), "a metadata query must not open the tenant")

	f.stop()
	_, err = f.Metadata(t.Context(), "a", "")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

// closeTenant closes tenant "a" as if it were idle. Samples that are not in a block are discarded.
func (f *fixture) closeTenant() {
	f.t.Helper()
	require.Eventually(f.t, func() bool { // The close is skipped while the shipper holds a handle.
		t := f.tenants.byID["a"]
		return t.closeIdle(f.openInstance(), func() bool { return true }) == nil && t.currentState() == tenantClosed
	}, 20*time.Second, time.Millisecond)
}

// TestUserStats checks the statistics of a known and an unknown tenant.
func TestUserStats(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)).floats(named("y"), 1, ms(testStart)))
	f.clock.advance(time.Minute)
	for id, want := range map[string]ingesterapi.UserStats{"a": {Series: 2, SamplesPerSecond: 2. / 60}, "unknown": {}} {
		got, err := f.UserStats(t.Context(), id)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

// TestHeadStats checks that the statistics describe the tenant's head, and are zero for an unknown
// tenant or an empty head.
func TestHeadStats(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	b := &batch{}
	for i := range 5 {
		b.floats(benchLabels(i), 1, t0+int64(i))
	}
	f.push(b.floats(named("x"), 1, t0+7))
	got, err := f.HeadStats(t.Context(), "a", 2)
	require.NoError(t, err)
	want := f.openInstance().db.Head().Stats("__name__", 2)
	require.Equal(t, uint64(6), got.Series)
	require.Equal(t, int64(6), got.Chunks)
	require.Equal(t, want.IndexPostingStats.NumLabelPairs, got.LabelPairs)
	require.Equal(t, []int64{t0, t0 + 7}, []int64{got.MinTime, got.MaxTime})
	for _, list := range [][]ingesterapi.Count{
		got.SeriesByMetric, got.SeriesByPair, got.ValuesByLabel, got.BytesByLabel,
	} {
		require.Len(t, list, 2)
	}
	require.Equal(t, ingesterapi.Count{Name: "__name__", Value: 6}, got.ValuesByLabel[0])
	require.Equal(t, uint64(5), got.SeriesByPair[0].Value)

	got, err = f.HeadStats(t.Context(), "unknown", 10)
	require.NoError(t, err)
	require.Zero(t, got)
	f.closeTenant()
	got, err = f.HeadStats(t.Context(), "a", 10)
	require.NoError(t, err)
	require.Zero(t, got.Series)
	require.Zero(t, got.MinTime, "an empty head has no bounds")
	require.Zero(t, got.MaxTime)
}
