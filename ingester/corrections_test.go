package ingester

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/ingester/deletions"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/samples"
)

// recordDeletion deletes all past samples of a metric in the manifest, without an announcement.
func (f *fixture) recordDeletion(metric string) manifest.Deletion {
	f.clock.advance(time.Millisecond)
	current, _ := f.catalog.Current(f.t.Context(), "a")
	next, now := *current, ms(f.clock.now())
	d := manifest.Deletion{ID: next.LastDeletion() + 1, Selectors: []string{metric}, MaxTime: now, CreatedAt: now}
	next.Version, next.NextDeletion, next.Deletions = next.Version+1, d.ID+1, append(slices.Clip(next.Deletions), d)
	f.catalog.mu.Lock()
	defer f.catalog.mu.Unlock()
	f.catalog.manifests["a"] = &next
	return d
}

func (f *fixture) deleteMetric(metric string) manifest.Deletion {
	d := f.recordDeletion(metric)
	require.NoError(f.t, f.LearnDeletions(f.t.Context(), "a"))
	return d
}

// valuesOf returns the values of a metric that a query with the given deletions sees.
func (f *fixture) valuesOf(metric string, list ...manifest.Deletion) (values []float64) {
	f.t.Helper()
	set, err := tombstone.New(list)
	require.NoError(f.t, err)
	view := noManifest
	view.Deletions = set.Encode()
	q, _, err := f.ChunkQuerier(f.t.Context(), "a", view, math.MinInt64, math.MaxInt64)
	require.NoError(f.t, err)
	defer func() { require.NoError(f.t, q.Close()) }()
	for _, s := range readAll(f.t, samples.Of(q, math.MinInt64, math.MaxInt64))[named(metric).String()] {
		values = append(values, s.v)
	}
	return values
}

func (f *fixture) store(metric string, v float64, minutesAgo ...int64) *ingesterapi.PushResult {
	f.t.Helper()
	var times []int64
	for _, m := range minutesAgo {
		times = append(times, ms(testStart)-m*minuteMs)
	}
	return f.push((&batch{}).floats(named(metric), v, times...))
}

func (f *fixture) deletionState() *deletions.State { return f.tenants.get("a").deletions.State() }

func TestDeletionHidesOnlyEarlierSamples(t *testing.T) {
	for _, flushed := range []bool{false, true} {
		f := newFixture(t)
		f.store("kept", 1, 30, 20, 10)
		f.store("wrong", 1, 30, 10)
		f.store("wrong", 1, 20) // out of order
		if flushed {
			_, err := f.Flush(t.Context(), "a", false)
			require.NoError(t, err)
		}
		d := f.deleteMetric("wrong")
		require.Empty(t, f.valuesOf("wrong", d))

		require.Empty(t, f.store("wrong", 2, 30, 25).Rejected)
		require.Empty(t, f.store("wrong", 1, 10).Rejected, "the deleted value is written again")
		for range 2 {
			require.Equal(t, []float64{2, 2, 1}, f.valuesOf("wrong", d))
			require.Equal(t, []float64{1, 1, 1}, f.valuesOf("kept", d))
			require.Len(t, f.store("kept", 3, 20).Rejected, 1)
			require.Len(t, f.store("wrong", 3, 30).Rejected, 1)
			require.Len(t, f.valuesOf("wrong"), 4, "a cancellation restores the deleted samples")
			f.restart()
		}

		second := f.deleteMetric("wrong")
		require.Empty(t, f.valuesOf("wrong", d, second))
		f.store("wrong", 4, 30)
		require.Equal(t, []float64{4}, f.valuesOf("wrong", d, second))
	}
}

func TestOnlyDeletedSamplesCauseASeal(t *testing.T) {
	f := newFixture(t)
	f.store("wrong", 1, 10)
	wrong, absent := f.deleteMetric("wrong"), f.recordDeletion("absent")
	f.store("other", 1, 5)
	require.Empty(t, f.deletionState().Sealed)

	f.store("wrong", 2, 10)
	sealed := f.deletionState().Sealed
	require.NotEmpty(t, sealed)

	third := f.deleteMetric("other")
	f.store("other", 2, 5)
	require.Equal(t, sealed, f.deletionState().Sealed, "the deleted sample is in a sealed block")
	require.Equal(t, []float64{2}, f.valuesOf("other", wrong, absent, third))
	require.Equal(t, []float64{2}, f.valuesOf("wrong", wrong, absent, third))
}

func TestCorrectionWithoutOutOfOrderWindowKeepsSamplesInTransit(t *testing.T) {
	f := newFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
	f.store("wrong", 1, 10, 1)
	d := f.deleteMetric("wrong")
	require.Empty(t, f.store("wrong", 2, 10).Rejected)
	require.Empty(t, f.store("other", 1, 2).Rejected)
	require.Equal(t, []float64{2}, f.valuesOf("wrong", d))
}

func TestDeletionIsRememberedDuringABucketOutage(t *testing.T) {
	f := newFixture(t)
	f.store("wrong", 1, 10)
	d := f.deleteMetric("wrong")
	f.catalog.fail(errors.New("outage"))
	f.restart()
	require.Equal(t, d.CreatedAt, f.store("wrong", 2, 10).LastDeletion)
	require.Equal(t, []float64{2}, f.valuesOf("wrong", d))
}

func TestIngesterLearnsMissedDeletion(t *testing.T) {
	f := newFixture(t)
	f.store("wrong", 1, 10)
	d := f.recordDeletion("wrong")
	b := (&batch{}).floats(named("wrong"), 2, ms(testStart)-10*minuteMs)
	b.LastDeletion = d.CreatedAt

	f.catalog.fail(errors.New("outage"))
	require.Equal(t, errkind.Unavailable, errkind.Of(f.send(b, &ingesterapi.PushResult{})))
	f.catalog.fail(nil)
	require.Empty(t, f.push(b).Rejected)
	require.Equal(t, []float64{2}, f.valuesOf("wrong", d))
}

// A bucket that is restored from a backup assigns the IDs of later deletions again.
func TestReusedDeletionIDApplies(t *testing.T) {
	f := newFixture(t)
	f.store("other", 1, 10)
	d := f.deleteMetric("wrong")
	f.store("wrong", 1, 10)

	d.CreatedAt++
	require.Empty(t, f.valuesOf("wrong", d))
	restored := &manifest.Manifest{NextDeletion: 2, Deletions: []manifest.Deletion{d}}
	require.Zero(t, f.deletionState().CursorOf(ulid.ULID{}).DeletedThrough(restored))
}

func TestCorruptDeletionStateHidesDeletedSamples(t *testing.T) {
	f := newFixture(t)
	f.store("wrong", 1, 10)
	d := f.deleteMetric("wrong")
	f.stop()
	require.NoError(t, os.WriteFile(filepath.Join(f.dir, "a", deletions.FileName), []byte("{"), 0o644))
	f.start()
	require.Empty(t, f.valuesOf("wrong", d))
}

func TestDuplicatesAreFoundInBlocks(t *testing.T) {
	f := newFixture(t)
	all := func(v float64) *batch {
		b := &batch{}
		for n := range 50 {
			lset := labels.FromStrings("Upper", fmt.Sprint(n%3),
				labels.MetricName, fmt.Sprint("m", n%2), "n", fmt.Sprint(n))
			b.floats(lset, v, ms(testStart)-minuteMs)
		}
		return b.floats(named("m0"), v, ms(testStart)-minuteMs)
	}
	f.push(all(1))
	_, err := f.Flush(t.Context(), "a", false)
	require.NoError(t, err)
	require.Empty(t, f.push(all(1)).Rejected)
	require.Len(t, f.push(all(2)).Rejected, 51)
}
