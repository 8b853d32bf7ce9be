package compactor

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

const (
	oneHost  = `{match: '{instance="host-001"}', keep: 2d}`
	twoHosts = `{match: '{instance=~"host-00[12]"}', keep: 2d}`
)

// rulesFixture has a block with 5 series that ended 10 days ago, and a grace period of 12 hours.
type rulesFixture struct {
	*fixture

	skewDetected atomic.Bool
}

func testRules(t *testing.T, test func(t *testing.T, w *rulesFixture)) {
	faketime.Test(t, func(t *testing.T) {
		w := &rulesFixture{fixture: newRealFixture(t, bucket.NewInMemory())}
		w.opts.ClockCheck = func(time.Time) error {
			if w.skewDetected.Load() {
				return errors.New("clock skew")
			}
			return nil
		}
		w.limits.grace = 12 * time.Hour
		w.ship("acme", 1, 5, time.Now().Add(-242*time.Hour))
		test(t, w)
	})
}

func (w *rulesFixture) setRules(list string, period time.Duration) {
	limits := tenant.StaticLimits(tenant.Values{
		RetentionPeriod: period, RetentionBySelector: tenant.RetentionList("[" + list + "]"),
	})
	w.limits.rules.Store(limits.For("acme").RetentionRules)
	w.limits.setRetention("acme", limits.For("acme").RetentionPeriod)
}

// seriesAfter advances the fake clock, and returns the number of stored series.
func (w *rulesFixture) seriesAfter(hours int) int {
	time.Sleep(time.Duration(hours) * time.Hour)
	return int(w.check("acme") / 120)
}

func TestRetentionRulesRewriteOncePerPeriod(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.setRules(`{match: '{instance="host-001"}', keep: 13d}, `+twoHosts, 11*24*time.Hour)
		w.start()
		require.Equal(t, 5, w.seriesAfter(11))
		require.Equal(t, 1, w.status("acme").RetentionPending)
		require.Equal(t, 4, w.seriesAfter(3))
		require.Zero(t, w.status("acme").RetentionPending)
		require.Equal(t, 4, w.seriesAfter(21))
		require.Equal(t, 1, w.seriesAfter(3), "the block outlives retention_period")
		require.Equal(t, 1, w.seriesAfter(45))
		require.Zero(t, w.seriesAfter(3))
		require.EqualValues(t, 2, testutil.ToFloat64(w.metrics.retentionRewrites))
	})
}

func TestNextKeepDoesNotRestartGracePeriod(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.setRules(oneHost+`, {match: '{instance="host-002"}', keep: 248h}`, 0)
		w.start()
		require.Equal(t, 5, w.seriesAfter(11))
		require.Equal(t, 4, w.seriesAfter(3))
		require.Equal(t, 4, w.seriesAfter(9), "the second rule has its own grace period")
		require.Equal(t, 3, w.seriesAfter(3))
	})
}

func TestChangedRetentionRulesRestartGracePeriod(t *testing.T) {
	for name, c := range map[string]struct {
		rules       string
		soon, later int
	}{
		"removed":     {"", 5, 5},
		"longer":      {`{match: '{instance="host-001"}', keep: 20d}`, 5, 5},
		"wider":       {twoHosts, 5, 3},
		"additional":  {oneHost + `, {match: up, keep: 3d}`, 4, 0},
		"same series": {`{match: '{ instance = "host-001" }', keep: 1d}, {match: up, keep: 1y}`, 4, 4},
	} {
		t.Run(name, func(t *testing.T) {
			testRules(t, func(t *testing.T, w *rulesFixture) {
				w.setRules(oneHost, 0)
				w.start()
				require.Equal(t, 5, w.seriesAfter(11))
				w.setRules(c.rules, 0)
				require.Equal(t, c.soon, w.seriesAfter(11))
				require.Equal(t, c.later, w.seriesAfter(5))
				require.Zero(t, w.status("acme").RetentionPending)
			})
		})
	}
}

func TestRetentionRewriteIsDiscardedAfterChange(t *testing.T) {
	for name, change := range map[string]func(w *rulesFixture){
		"rule removed": func(w *rulesFixture) { w.setRules("", 0) },
		"clock skew":   func(w *rulesFixture) { w.skewDetected.Store(true) },
		"grace period restarted": func(w *rulesFixture) {
			w.setRules("", 0)
			w.scanOnce("acme", false)
			w.setRules(oneHost, 0)
			w.scanOnce("acme", false)
		},
	} {
		t.Run(name, func(t *testing.T) {
			testRules(t, func(t *testing.T, w *rulesFixture) {
				var merges atomic.Int64
				w.runner.merge = func(
					ctx context.Context, id string, j merge.Job, p *merge.Progress,
				) (*merge.Result, error) {
					merges.Add(1)
					change(w)
					return w.runner.mergeBlocks(ctx, id, j, p)
				}
				w.setRules(oneHost, 0)
				w.start()
				require.Equal(t, 5, w.seriesAfter(20))
				require.EqualValues(t, 1, merges.Load())
			})
		})
	}
}

func TestClockJumpDoesNotEraseSeries(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.setRules(`{match: up, keep: 30d}`, 0)
		w.start()
		for range 3 {
			w.clockSkew.Add(int64(100 * 24 * time.Hour))
			require.Equal(t, 5, w.seriesAfter(1))
		}
		require.Equal(t, 1, w.status("acme").RetentionPending)
		w.skewDetected.Store(true)
		require.Equal(t, 5, w.seriesAfter(48))
	})
}

func TestBlockWithoutExpiredSeriesIsOnlyMarked(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		id := w.manifest("acme").Blocks[0].ULID
		w.setRules(`{match: other, keep: 1d}`, 0)
		w.start()
		require.Equal(t, 5, w.seriesAfter(14))
		m := w.manifest("acme")
		require.Equal(t, id, m.Blocks[0].ULID)
		require.True(t, m.Blocks[0].SeriesExpiry.Erased)
		require.Equal(t, 5, w.seriesAfter(48))
		require.Equal(t, m.Version, w.manifest("acme").Version)
	})
}

func TestLateBlockGetsItsOwnGracePeriod(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.setRules(oneHost, 0)
		w.start()
		require.Equal(t, 4, w.seriesAfter(14))
		w.ship("acme", 1, 5, time.UnixMilli(w.manifest("acme").Blocks[0].MinTime-slotMillis))
		require.Equal(t, 9, w.seriesAfter(11))
		require.Len(t, w.manifest("acme").Blocks, 1)
		require.Equal(t, 8, w.seriesAfter(3))
	})
}

// addLabeledCopy adds a second tenant whose block has the external label cluster="eu".
func (w *rulesFixture) addLabeledCopy(tenantID string) {
	b := w.manifest("acme").Blocks[0]
	prefix := "acme/" + b.ULID.String() + "/"
	require.NoError(w.t, w.bkt.List(w.t.Context(), prefix, true, func(o bucket.Object) error {
		r, err := w.bkt.Get(w.t.Context(), o.Key)
		require.NoError(w.t, err)
		defer r.Close()
		return w.bkt.Put(w.t.Context(), tenantID+o.Key[len("acme"):], r, o.Size)
	}))
	b.Labels = map[string]string{"cluster": "eu"}
	_, err := w.owner.Add(w.t.Context(), tenantID, b)
	require.NoError(w.t, err)
}

func TestRetentionRulesMatchExternalLabels(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.addLabeledCopy("thanos")
		w.setRules(`{match: '{cluster="eu", instance="host-001"}', keep: 1d}`, 0)
		w.start()
		require.Equal(t, 5, w.seriesAfter(14))
		require.EqualValues(t, 4*120, w.check("thanos"))
	})
}

func TestDeletionsMatchExternalLabels(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.addLabeledCopy("thanos")
		_, err := w.owner.Delete(t.Context(), "thanos", manifest.Deletion{
			Selectors: []string{`{cluster="eu", instance="host-001"}`, `up{cluster!="eu"}`},
			MaxTime:   time.Now().UnixMilli(),
		})
		require.NoError(t, err)
		w.start()
		time.Sleep(2 * time.Hour)
		require.EqualValues(t, 4*120, w.check("thanos"))
	})
}
