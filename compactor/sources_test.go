package compactor

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faketime"
)

func TestBlockWithArchivedSourcesIsRewritten(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newRealFixture(t, bucket.NewInMemory())
		w.cfg.Interval = time.Hour
		w.ship("acme", 200, 3, midnight().AddDate(0, 0, -10))
		w.start()
		after := func(d time.Duration) *manifest.Block {
			time.Sleep(d)
			require.Len(t, w.manifest("acme").Blocks, 1)
			return &w.manifest("acme").Blocks[0]
		}
		deleteSeries := func(selector string) {
			_, err := w.owner.Delete(t.Context(), "acme",
				manifest.Deletion{Selectors: []string{selector}, MaxTime: time.Now().UnixMilli(), Urgent: true})
			require.NoError(t, err)
		}

		sources := after(10 * time.Minute).Sources
		require.Len(t, sources, 200)
		require.True(t, after(74*time.Hour).SourcesUnloaded())

		deleteSeries(`{instance="host-000"}`)
		require.Equal(t, sources, after(time.Hour).Sources)
		require.EqualValues(t, 2*120, w.check("acme"))

		// Without its meta.json, the block loses its sources but no samples.
		b := after(48 * time.Hour)
		require.NoError(t, w.bkt.Delete(t.Context(), block.Key("acme", b.ULID, block.MetaName)))
		deleteSeries(`{instance="host-001"}`)
		require.Equal(t, b.PlaceholderSources(), after(3*time.Hour).Sources)
		require.EqualValues(t, 120, w.check("acme"))
		require.Empty(t, w.manifest("acme").Lost)
	})
}
