package ingester

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// churn describes series that are replaced regularly, with one sample every five minutes.
type churn struct {
	active  int
	life    int // in scrapes
	markers bool
}

const churnInterval = 5 * time.Minute

// scrape returns the samples of scrape k.
func (c churn) scrape(start time.Time, k int) *batch {
	b, t := new(batch), ms(start.Add(time.Duration(k)*churnInterval))
	for slot := range c.active {
		pod := func(k int) labels.Labels {
			return labels.FromStrings("__name__", "up", "pod", fmt.Sprint(slot, "-", (k+slot%c.life)/c.life))
		}
		if c.markers && k > 0 && !labels.Equal(pod(k), pod(k-1)) {
			b.floats(pod(k-1), math.Float64frombits(value.StaleNaN), t)
		}
		b.floats(pod(k), float64(k), t)
	}
	return b
}

func (f *fixture) countSamples() (n int) {
	for _, samples := range f.read() {
		n += len(samples)
	}
	return n
}

func TestChurnFitsLimitAndLeavesMemory(t *testing.T) {
	for _, backlog := range []bool{false, true} {
		for _, markers := range []bool{false, true} {
			t.Run(fmt.Sprint("backlog=", backlog, ",markers=", markers), func(t *testing.T) {
				const scrapes = 40
				f, c := newFixture(t), churn{active: 120, life: 6, markers: markers}
				f.minEarlySeries = 20
				f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = 2 * c.active })
				if backlog {
					f.clock.advance(scrapes * churnInterval)
				}

				sent, most := 0, 0
				for k := range scrapes {
					b := c.scrape(testStart, k)
					require.Empty(t, f.push(b).Rejected, "scrape %d", k)
					sent, most = sent+len(b.Floats), max(most, int(f.openInstance().db.Head().NumSeries()))
					f.housekeep(t.Context())
					if !backlog {
						f.clock.advance(churnInterval)
					}
					if k == scrapes/2 {
						f.restart()
						f.minEarlySeries = 20
					}
				}
				require.LessOrEqual(t, most, 3*c.active)
				require.Equal(t, sent, f.countSamples())

				var ranges [][2]time.Duration
				for _, b := range f.openInstance().db.Blocks() {
					since := func(t int64) time.Duration { return time.UnixMilli(t).Sub(testStart) }
					ranges = append(ranges, [2]time.Duration{since(b.MinTime()), since(b.MaxTime())})
				}
				for _, r := range ranges {
					require.Zero(t, r[0]%earlyCutInterval+r[1]%earlyCutInterval, ranges)
					require.Equal(t, r[0]/blockRange, (r[1]-1)/blockRange, ranges)
				}
			})
		}
	}
}

func TestLastingSeriesAreNotCompactedEarly(t *testing.T) {
	f, c := newFixture(t), churn{active: 200, life: 100, markers: true}
	f.minEarlySeries = 1
	for k := range 25 {
		f.push(c.scrape(testStart, k))
		f.housekeep(t.Context())
		f.clock.advance(churnInterval)
	}
	require.Empty(t, f.openInstance().db.Blocks())
}

func TestEarlyCompactionRejectsNoLateSample(t *testing.T) {
	for _, window := range []time.Duration{0, 30 * time.Minute, 3 * time.Hour} {
		f, c := newFixture(t), churn{active: 30, life: 3, markers: true}
		f.minEarlySeries = 1
		f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = window })
		for k := range 25 {
			f.push(c.scrape(testStart, k))
			f.housekeep(t.Context())
			late := new(batch).floats(named("late"), 1, ms(f.now().Add(-55*time.Minute)))
			require.Empty(t, f.push(late).Rejected, "window %s, scrape %d", window, k)
			f.clock.advance(churnInterval)
		}
		require.NotEmpty(t, f.openInstance().db.Blocks(), window)
	}
}

func TestTenantRecoversAlthoughAllWritesAreRejected(t *testing.T) {
	f := newMemoryFixture(t)
	f.minEarlySeries = 20
	f.grow("a", 5000)
	replacement := func() *ingesterapi.PushResult {
		f.housekeep(t.Context())
		return f.push(new(batch).floats(named("replacement"), 1, ms(f.now())))
	}
	f.clock.advance(earlyCutInterval + earlyMargin)
	require.NotEmpty(t, replacement().Rejected)
	f.clock.advance(time.Minute)
	require.Empty(t, replacement().Rejected)
}

func TestSpikeLeavesShortMemoryWithinMinutes(t *testing.T) {
	f := newMemoryFixture(t)
	f.minEarlySeries = 20
	f.grow("a", 5000)
	for range 4 {
		f.clock.advance(time.Minute)
		f.grow("a", 10)
		f.housekeep(t.Context())
	}
	require.EqualValues(t, 10, f.openInstance().db.Head().NumSeries())

	// A lasting spike must not cause a block every few minutes.
	for range 10 {
		f.clock.advance(time.Minute)
		f.push(churn{active: 5000, life: 1}.scrape(f.now(), 0))
		f.housekeep(t.Context())
	}
	require.Len(t, f.openInstance().db.Blocks(), 1)
}

func TestSenderThatIsBehindCausesNoEarlyCompaction(t *testing.T) {
	f, late := newFixture(t), churn{active: 100, life: 100}
	f.minEarlySeries = 1
	f.push(late.scrape(testStart.Add(-50*time.Minute), 0))
	f.pushAt("a", 0)
	f.housekeep(t.Context())
	require.Empty(t, f.openInstance().db.Blocks())

	f.clock.advance(3 * time.Minute)
	f.housekeep(t.Context())
	require.NotEmpty(t, f.openInstance().db.Blocks(), "the sender has stopped")
}

func TestImportInLongStretchesCausesNoEarlyCompaction(t *testing.T) {
	f := newFixture(t)
	f.minEarlySeries = 1
	f.clock.advance(5 * time.Hour)
	for stretch := range 4 {
		for series := range 10 {
			b := new(batch)
			for minute := range 40 {
				at := testStart.Add(time.Duration(40*stretch+minute)*time.Minute + time.Duration(series)*time.Second)
				b.floats(named(fmt.Sprint("series", series)), 1, ms(at))
			}
			require.Empty(t, f.push(b).Rejected)
			f.housekeep(t.Context())
		}
	}
	require.Empty(t, f.openInstance().db.Blocks())
}

func TestOnlyBacklogWaitsForEarlyCompaction(t *testing.T) {
	for _, behind := range []time.Duration{0, time.Hour} {
		f, c := newFixture(t), churn{active: 30, life: 3, markers: true}
		f.minEarlySeries = 1
		f.clock.advance(9*churnInterval + behind)
		f.push(c.scrape(testStart, 0))
		compactor := f.openInstance().compactor
		release, err := compactor.exclude(t.Context())
		require.NoError(t, err)
		for k := 1; k <= 9; k++ {
			f.push(c.scrape(testStart, k))
		}
		f.await(compactor.early.pending.running)
		f.clock.advance(churnInterval)
		f.push(c.scrape(testStart, 10))

		require.Equal(t, behind > 0, compactor.backlogIsAhead())
		release()
		f.awaitCompactions(1)
		f.await(func() bool { return !compactor.backlogIsAhead() })
	}
}

func TestRejectedOldSamplesCreateNoSeries(t *testing.T) {
	f := newFixture(t)
	f.pushAt("a", 0)
	r := f.push(new(batch).floats(named("old"), 1, ms(testStart.Add(-4*time.Hour))))
	require.Equal(t, ingesterapi.ReasonTooOld, r.Rejected[0].Reason)
	require.EqualValues(t, 1, f.openInstance().db.Head().NumSeries())
}
