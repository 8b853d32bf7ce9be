package writers

import (
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

type testHead struct {
	series int
	name   string
}

func (h testHead) NumSeries() int           { return h.series }
func (h testHead) MetricName(uint64) string { return h.name }

type sample = ingesterapi.Float

func millis(step int) int64 { return 1_800_000_000_000 + int64(step)*10_000 }

func plain(step, v int) sample { return sample{T: millis(step), V: float64(v)} }

func started(start, step, v int) sample {
	return sample{ST: millis(start) - 1, T: millis(step), V: float64(v)}
}

func batchOf(series int, of func(series int) sample) (b *ingesterapi.Batch, refs []uint64) {
	b = &ingesterapi.Batch{}
	for i := range series {
		refs = append(refs, uint64(i+1))
		b.Add(refs[i], labels.EmptyLabels(), []sample{of(i)}, nil, nil)
	}
	return b, refs
}

// observe sends one sample for each series, and returns the number of reported series.
func observe(d *Detector, step int, of func(series int) sample) int {
	b, refs := batchOf(d.head.NumSeries(), of)
	d.Observe(b, refs, time.UnixMilli(millis(step)))
	n, _ := d.Found()
	return n
}

func TestSeveralWritersAreReportedUntilOneRemains(t *testing.T) {
	var rng *rand.Rand
	for name, c := range map[string]struct {
		within int
		sample func(i int) sample
	}{
		"gauge":           {7, func(i int) sample { return started(-9-i%2, i, 1) }},
		"lagging":         {7, func(i int) sample { return started(-99-i%2, i-i%2*20, i) }},
		"fifty":           {160, func(i int) sample { return started(-9-i*7%50, i, 1) }},
		"one_start_total": {8, func(i int) sample { return []sample{plain(i, i), started(-9, i, 1000+i)}[i%2] }},
		"with deltas":     {7, func(i int) sample { return started(i%2*i, i, 1) }},
		"distant_total":   {8, func(i int) sample { return plain(i, i%2*1000+i/2) }},
		"scopes_bucket":   {8, func(i int) sample { return started(-9, i, i%2*1000+i/2) }},
		"close_total":     {35, func(i int) sample { return plain(i, 1e12+i/2*10-i%2) }},
		"idle_total":      {35, func(i int) sample { return plain(i, i%2*i) }},
		"eight_total":     {42, func(i int) sample { return plain(i, (8-i%8)*1000+i) }},
		"irregular_total": {100, func(i int) sample { return plain(i, rng.IntN(3)*1000+i) }},
	} {
		t.Run(name, func(t *testing.T) {
			rng = rand.New(rand.NewPCG(1, 1))
			d := New(testHead{1, name}, nil, "")
			for i := range 500 {
				if n := observe(d, i, func(int) sample { return c.sample(i) }); i+1 >= c.within {
					require.Equal(t, 1, n, "sample %d", i)
				}
			}
			for i := 500; i < 540; i++ {
				observe(d, i, func(int) sample { return plain(i, i) })
			}
			require.Empty(t, d.found)
			require.Empty(t, d.watches)
		})
	}
}

func TestSlowWritersAreReportedWithoutPause(t *testing.T) {
	const hour = 360 // steps
	for name, of := range map[string]func(i, step int) sample{
		"gauge":       func(i, step int) sample { return started(-9-i%2, step, 1) },
		"close_total": func(i, step int) sample { return plain(step, 1e12+i/2*10-i%2) },
	} {
		for _, interval := range []int{hour / 6, hour} {
			d := New(testHead{1, name}, nil, "")
			for step := range 40 * interval {
				d.Observe(&ingesterapi.Batch{}, nil, time.UnixMilli(millis(step)))
				if writer := step % interval; writer < 2 {
					observe(d, step, func(int) sample { return of(step/interval*2+writer, step) })
				}
				if step > 18*interval {
					require.Len(t, d.found, 1, "%s, interval %d, step %d", name, interval, step)
					require.Greater(t, d.Expiry().UnixMilli(), millis(step))
				}
			}
			d.Observe(&ingesterapi.Batch{}, nil, time.UnixMilli(millis(42*interval)))
			require.Empty(t, d.found)
		}
	}
}

func TestOneWriterIsNotReported(t *testing.T) {
	var rng *rand.Rand
	retried := func(i int) int { return i/4*2 + i%2 }
	for name, of := range map[string]func(i int) sample{
		"restarts_total":       func(i int) sample { return plain(i, i%50) },
		"crash_loop_total":     func(i int) sample { return plain(i, i%3*100+rng.IntN(50)) },
		"fast_crashes_total":   func(i int) sample { return plain(i, i%2*(1000+rng.IntN(9))) },
		"started_loop_total":   func(i int) sample { return started(i/2*2, i, i%2*1000+i) },
		"retries_total":        func(i int) sample { return plain(retried(i), retried(i)) },
		"backlog_total":        func(i int) sample { return plain(i-i%2*5000, 5000+i-i%2*5000) },
		"old_process_total":    func(i int) sample { return started(-i%2*5000, i-i%2*5000, i) },
		"repeated_batch_total": func(i int) sample { return started(-9-i%2, i%2, 1) },
		"clock_step_total":     func(i int) sample { return started(-i/100, i, i%100) },
		"failovers_total":      func(i int) sample { return plain(i, 1e6+i-i/20*2) },
		"deltas_total":         func(i int) sample { return started(retried(i)-1, retried(i), rng.IntN(9)) },
		"overlaps_total":       func(i int) sample { return started(i-i%2*10, i, 1) },
		"noise_total":          func(i int) sample { return plain(i, rng.IntN(1000)) },
		"toggle_total":         func(i int) sample { return plain(i, i%2) },
		"heap_bytes":           func(i int) sample { return plain(i, i%2*1000+i) },
		"job:rate_total":       func(i int) sample { return plain(i, i%2*1000+i) },
		"rolling_upgrade_total": func(i int) sample { // Earlier distributors remove the start timestamp.
			return []sample{started(i/50*50, i, i%50), plain(i, i%50)}[rng.IntN(2)]
		},
		"zero_at_each_start_total": func(i int) sample {
			return []sample{plain(i, 0), started(i/5*5, i, i%5)}[min(i%5, 1)]
		},
		"stale_total": func(i int) sample {
			return []sample{started(0, i, i), {T: millis(i), V: math.NaN()}}[i%2]
		},
	} {
		t.Run(name, func(t *testing.T) {
			rng = rand.New(rand.NewPCG(1, 1))
			d := New(testHead{20, name}, nil, "")
			for i := range 1000 {
				require.Zero(t, observe(d, i, func(int) sample { return of(i) }), "sample %d", i)
			}
		})
	}
}

func TestGaugesWithTheNameOfACounterAreNotReported(t *testing.T) {
	const series, day = 20, 8640
	var rng *rand.Rand
	var walks [series]float64
	for name, of := range map[string]func(s, i int) float64{
		"daily wave": func(_, i int) float64 {
			return 1000 + 500*math.Sin(2*math.Pi*float64(i)/day) + 10*rng.Float64()
		},
		"often zero": func(int, int) float64 { return max(0, rng.NormFloat64()) },
		"random walk": func(s, _ int) float64 {
			walks[s] += rng.NormFloat64()
			return 1000 + walks[s]
		},
	} {
		t.Run(name, func(t *testing.T) {
			rng = rand.New(rand.NewPCG(1, 1))
			d := New(testHead{series, "connections_total"}, nil, "")
			for i := range day {
				require.Zero(t, observe(d, i, func(s int) sample { return sample{T: millis(i), V: of(s, i)} }), i)
			}
		})
	}
}

func TestManyWritersAreReported(t *testing.T) {
	for name, value := range map[string]func(writer, round int) int{
		"distant":      func(writer, round int) int { return writer*1000 + round },
		"almost equal": func(writer, round int) int { return writer + round*1000 },
		"one is idle":  func(writer, round int) int { return writer * (1000 + round) },
	} {
		for _, writers := range []int{12, 30, 500} {
			rng := rand.New(rand.NewPCG(1, 1))
			order, offsets := rng.Perm(writers), rng.Perm(60_000)[:writers]
			slices.Sort(offsets)
			d := New(testHead{1, "errors_total"}, nil, "")
			for minute := range 70 {
				for i, writer := range order {
					s := plain(6*minute, value(writer, minute))
					s.T += int64(offsets[i])
					observe(d, 6*minute, func(int) sample { return s })
				}
			}
			require.Len(t, d.found, 1, "%s, %d writers", name, writers)
		}
	}
}

func TestWrongFindingIsWithdrawn(t *testing.T) {
	d := New(testHead{1, "m_total"}, nil, "")
	for i := range 300 {
		n := observe(d, i, func(int) sample { return plain(i, i%2*1000+min(i, 10)) })
		if i == 120 || i == 299 {
			require.Equal(t, i == 120, n == 1)
		}
	}
}

func TestNativeHistograms(t *testing.T) {
	for hint, want := range map[histogram.CounterResetHint]int{histogram.NotCounterReset: 2, histogram.GaugeType: 0} {
		d := New(testHead{2, "latency"}, nil, "")
		for i := range 8 {
			var b ingesterapi.Batch
			h := &histogram.Histogram{CounterResetHint: hint, Count: uint64(i%2*1000 + i)}
			b.Add(1, labels.EmptyLabels(), nil, []ingesterapi.Histogram{{T: millis(i), H: h}}, nil)
			b.Add(2, labels.EmptyLabels(), nil, []ingesterapi.Histogram{{T: millis(i), FH: h.ToFloat(nil)}}, nil)
			d.Observe(&b, []uint64{1, 2}, time.UnixMilli(millis(i)))
		}
		require.Len(t, d.found, want)
	}
}

func TestOneSeriesIsFoundDuringARestartOfAllOthers(t *testing.T) {
	const series = 20_000
	accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 20},
		slog.New(slog.DiscardHandler), nil)
	d := New(testHead{series, "m_total"}, accounts, "a")
	for i := range 48 {
		observe(d, i, func(s int) sample {
			if s == series-1 || i < 2 {
				return plain(i, 10+i%2*1000+i)
			}
			return plain(i, i)
		})
		if i == 2 {
			require.InDelta(t, 150<<10, accounts.Usage("a")["audits"], 100<<10)
		}
	}
	n, example := d.Found()
	require.Equal(t, 1, n)
	require.EqualValues(t, series, example)
	require.Empty(t, d.watches)
	d.Close()
	require.Empty(t, accounts.Usage("a"))
}

func TestEndedSeriesLeaveRoomForOtherWatches(t *testing.T) {
	d := New(testHead{2 * maxWatches, "m_total"}, nil, "")
	for i := range 2 {
		observe(d, i, func(int) sample { return plain(i, 1-i) })
	}
	d.Observe(&ingesterapi.Batch{}, nil, d.now.Add(minRetention))
	require.Len(t, d.watches, maxWatches/4)
	d.Observe(&ingesterapi.Batch{}, nil, d.now.Add(maxInterval))
	require.Empty(t, d.watches)
}

func TestFindingsAreChargedAndBounded(t *testing.T) {
	accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 64 << 10},
		slog.New(slog.DiscardHandler), nil)
	d := New(testHead{1000, "m"}, accounts, "a")
	n := 0
	for i := range 600 {
		n = observe(d, i, func(int) sample { return started(-9-i%2, i, 1) })
	}
	require.Greater(t, n, 100)
	require.Greater(t, accounts.Usage("a")["audits"], int64(n*24))
	require.Less(t, accounts.Usage("a")["audits"], int64(40<<10))
}

func TestChurnDoesNotGrowTheTable(t *testing.T) {
	d := New(testHead{10, "m"}, nil, "")
	b, _ := batchOf(1, func(int) sample { return plain(0, 0) })
	for i := range uint64(10_000) {
		d.Observe(b, []uint64{i * runLength}, time.Time{})
	}
	require.Len(t, d.table.slots, minSlots)
}

func BenchmarkObserve(b *testing.B) {
	const series, size = 1_000_000, 2000
	for _, shuffled := range []bool{false, true} {
		b.Run(fmt.Sprint("shuffled=", shuffled), func(b *testing.B) {
			d := New(testHead{series, "m_total"}, nil, "")
			batch, refs := batchOf(series, func(int) sample { return plain(0, 1) })
			d.Observe(batch, refs, time.Time{})
			if shuffled {
				rand.New(rand.NewPCG(1, 1)).Shuffle(series, func(i, j int) { refs[i], refs[j] = refs[j], refs[i] })
			}
			for i := 0; b.Loop(); i += size {
				d.Observe(batch, refs[i%series:][:size], time.Time{})
			}
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*size), "ns/sample")
		})
	}
}
