package ingester

import (
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faketime"
)

func TestWritesIntoADeletedRangeAreReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		now := ms(testStart)
		f.catalog.mu.Lock()
		f.catalog.manifests["a"] = &manifest.Manifest{Tenant: "a", Version: 1, Deletions: []manifest.Deletion{
			{ID: 1, Selectors: []string{"deleted"}, MinTime: now - 60*minuteMs, MaxTime: now - 1, CreatedAt: now - 1},
			{ID: 2, Selectors: []string{"deleted_later"}, MaxTime: now, CreatedAt: now + 1},
		}}
		f.catalog.mu.Unlock()
		f.catalog.announced.Store(1)
		reportsAfter := func(metric string, at int64) float64 {
			f.push((&batch{}).floats(labels.FromStrings(labels.MetricName, metric), 1, at))
			time.Sleep(2 * time.Minute)
			return testutil.ToFloat64(f.metrics.deletedWrites)
		}
		failCatalog := func(err error) {
			f.catalog.mu.Lock()
			defer f.catalog.mu.Unlock()
			f.catalog.err = err
		}

		require.Zero(t, reportsAfter("other", now-minuteMs))
		require.Zero(t, reportsAfter("deleted_later", now-minuteMs))
		require.Zero(t, reportsAfter("deleted", now-61*minuteMs))
		require.Zero(t, reportsAfter("deleted", now-1000), "the sample was in transit")
		require.NoError(t, f.CheckDeletedWrites())

		require.EqualValues(t, 1, reportsAfter("deleted", now-minuteMs))
		require.ErrorContains(t, f.CheckDeletedWrites(), "deleted time range")

		failCatalog(errors.New("outage"))
		require.EqualValues(t, 1, reportsAfter("deleted", now-2*minuteMs))
		failCatalog(nil)
		require.EqualValues(t, 2, reportsAfter("other", now))

		f.clock.advance(deletedWritesWarning + time.Second)
		require.NoError(t, f.CheckDeletedWrites())
	})
}
