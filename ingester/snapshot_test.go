package ingester

import (
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/testseed"
)

func (f *fixture) loadedSnapshot() bool {
	return testutil.ToFloat64(f.metrics.snapshots.WithLabelValues(snapshotLoaded)) > 0
}

func (f *fixture) glob(pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(f.tenantDir(), pattern))
	require.NoError(f.t, err)
	return paths
}

// pushChunks appends enough samples to complete several chunks, within the given second of the test.
func (f *fixture) pushChunks(name string, second int64) *ingesterapi.PushResult {
	ts := make([]int64, 600)
	for i := range ts {
		ts[i] = ms(testStart) + second*1000 + int64(i)
	}
	return f.push(new(batch).floats(named(name), float64(second), ts...))
}

func TestRestartLoadsSnapshot(t *testing.T) {
	f := newFixture(t)
	for second := range int64(3) {
		f.pushChunks("x", second)
		b := new(batch)
		b.Exemplars = []ingesterapi.Exemplar{{Labels: named("id"), T: ms(testStart) + second, V: float64(second)}}
		f.push(b.floats(named("y"), 1, ms(testStart)+second))
		want := f.read()

		f.restart()
		require.True(t, f.loadedSnapshot())
		require.Equal(t, want, f.read())
		require.Empty(t, f.glob("chunk_snapshot.*"))
		found, err := f.Exemplars(t.Context(), "a", 0, math.MaxInt64,
			[]*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "__name__", "y")})
		require.NoError(t, err)
		require.Len(t, found, 1)
		require.Len(t, found[0].Exemplars, int(second)+1)
	}

	f.pushChunks("x", 3)
	want := f.read()
	f.crash()
	f.start()
	require.False(t, f.loadedSnapshot())
	require.Equal(t, want, f.read())
}

func TestSnapshotIsDiscardedIfFilesChanged(t *testing.T) {
	zeroFrom := func(pattern string, offset int) func(*fixture) {
		return func(f *fixture) {
			path := f.glob(pattern)[0]
			data, err := os.ReadFile(path)
			require.NoError(f.t, err)
			clear(data[offset:])
			require.NoError(f.t, os.WriteFile(path, data, 0o666))
		}
	}
	for name, change := range map[string]func(*fixture){
		"snapshot corrupt":    zeroFrom("chunk_snapshot.*/*", 20),
		"snapshot zeroed":     zeroFrom("chunk_snapshot.*/*", 0),
		"snapshot removed":    func(f *fixture) { require.NoError(f.t, recovery.RemoveSnapshots(f.tenantDir())) },
		"head chunks zeroed":  zeroFrom("chunks_head/*", 8),
		"head chunks removed": func(f *fixture) { f.remove("a", wal.HeadChunksDirName) },
		"inventory removed":   func(f *fixture) { require.NoError(f.t, os.RemoveAll(f.opts.InventoryDir)) },
		"older copy restored": func(f *fixture) {
			restore := f.backUp()
			f.start()
			f.stop()
			restore()
		},
		"opened by a release without snapshots": func(f *fixture) {
			db, err := tsdb.Open(f.tenantDir(), nil, nil, tsdb.DefaultOptions(), nil)
			require.NoError(f.t, err)
			require.NoError(f.t, db.Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.pushChunks("x", 0)
			want := f.read()
			f.stop()
			change(f)

			f.start()
			require.False(t, f.loadedSnapshot())
			require.Empty(t, f.glob("chunk_snapshot.*"))
			q, err := f.openInstance().db.Querier(math.MinInt64, math.MaxInt64)
			require.NoError(t, err)
			defer func() { require.NoError(t, q.Close()) }()
			require.Equal(t, want, readAll(t, q))
		})
	}
}

func TestRestartKeepsOutOfOrderSamples(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		f := newFixture(t)
		f.pushChunks("x", 1)
		f.restart()
		f.pushChunks("x", 0)
		if compacted { // The head chunk files still contain out-of-order chunks.
			require.NoError(t, f.openInstance().db.CompactOOOHead(t.Context()))
			f.openInstance().appender.oooPending.Store(false)
		}
		f.restart()
		require.False(t, f.loadedSnapshot())
		require.Len(t, f.read()[named("x").String()], 1200)
	}
}

func TestSnapshotDoesNotReuseSeriesReferences(t *testing.T) {
	f := newFixture(t)
	f.pushChunks("x", 0)
	gone := f.pushChunks("gone", 0).Refs[0]
	f.pushChunks("x", 2)
	db := f.openInstance().db
	require.NoError(t, db.CompactHead(tsdb.NewRangeHead(db.Head(), ms(testStart), ms(testStart)+1000)))

	for range 2 {
		f.restart()
		require.True(t, f.loadedSnapshot())
		require.EqualValues(t, 1, f.openInstance().db.Head().NumSeries())
	}
	require.Greater(t, f.pushChunks("new", 3).Refs[0], gone)
	want := f.read()
	f.crash()
	f.start()
	require.Equal(t, want, f.read())
}

func TestRestartKeepsSeriesWithTwoReferences(t *testing.T) {
	f := newFixture(t)
	first := f.pushChunks("x", 0).Refs[0]
	f.pushChunks("y", 2)
	db := f.openInstance().db
	require.NoError(t, db.CompactHead(tsdb.NewRangeHead(db.Head(), ms(testStart), ms(testStart)+1000)))
	require.NotEqual(t, first, f.pushChunks("x", 2).Refs[0])
	want := f.read()

	f.restart()
	require.True(t, f.loadedSnapshot(), "the series has its newest reference")
	require.Equal(t, want, f.read())

	f.crash()
	f.start() // The replay returns the series to its first reference.
	f.restart()
	require.Equal(t, want, f.read())
	require.False(t, f.loadedSnapshot())
}

func TestFailedSnapshotDoesNotFailShutdown(t *testing.T) {
	f := newFixture(t)
	f.pushChunks("x", 0)
	want := f.read()
	f.restart()
	require.NoError(t, os.WriteFile(filepath.Join(f.tenantDir(), "chunk_snapshot.file"), nil, 0o666))

	f.stop()
	require.False(t, recovery.IsUnclean(f.tenantDir()))
	f.start()
	require.False(t, f.loadedSnapshot())
	require.Equal(t, want, f.read())
}

func TestSnapshotKeepsMinimumFreeSpace(t *testing.T) {
	f := newFixture(t)
	f.pushChunks("x", 0)
	want := f.read()
	for _, loaded := range []bool{false, true} {
		require.Equal(t, loaded, f.loadedSnapshot())
		f.free.space = func(string) (int64, int64, error) { return f.free.minFree, 1 << 40, nil }
		f.stop()
		require.Empty(t, f.glob("chunk_snapshot.*"))
		f.start()
		f.restart()
		require.Equal(t, want, f.read())
	}
}

func TestSeriesLimitsCountSnapshotSeries(t *testing.T) {
	f := newFixture(t)
	push := func(name, pod string) uint64 {
		f.push(new(batch).floats(labels.FromStrings("__name__", name, "pod", pod), 1, ms(testStart)))
		return f.openInstance().db.Head().NumSeries()
	}
	push("x", "1")
	push("x", "2")
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser, l.MaxSeriesPerMetric = 3, 1 })
	f.restart()
	require.True(t, f.loadedSnapshot(), "a lower limit must not reject stored series")
	require.EqualValues(t, 2, push("x", "3"))
	require.EqualValues(t, 3, push("y", "1"))
	require.EqualValues(t, 3, push("z", "1"))
}

// readWithoutResetHints is like read. It clears the hints, which depend on the chunk boundaries.
func (f *fixture) readWithoutResetHints() map[string][]sample {
	series := f.read()
	for _, list := range series {
		for _, s := range list {
			if s.h != nil {
				s.h.CounterResetHint = 0
			}
			if s.fh != nil {
				s.fh.CounterResetHint = 0
			}
		}
	}
	return series
}

// TestRandomRestartsKeepSamples mixes restarts, crashes and head compactions with series of all sample
// types that leave the head and return.
func TestRandomRestartsKeepSamples(t *testing.T) {
	for seed := range testseed.Range(t, 2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f, random := newStoppedFixture(t), rand.New(rand.NewPCG(seed, 1))
			f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = seed%2 == 1 })
			f.start()
			starts, loads := map[string]map[int64]int64{}, 0
			for range 30 {
				b, now := new(batch), ms(f.clock.now())
				for _, n := range random.Perm(6)[:3] {
					lset := named(fmt.Sprint("x", n))
					if starts[lset.String()] == nil {
						starts[lset.String()] = map[int64]int64{}
					}
					for i := range []int64{1, 5, 30, 300}[random.IntN(4)] {
						s := ingesterapi.Histogram{T: now + i, ST: int64(seed%2) * (now - 1)}
						starts[lset.String()][s.T] = s.ST
						switch count := s.T - ms(testStart); n {
						case 0:
							s.H = tsdbutil.GenerateTestHistogram(count)
						case 1:
							s.FH = tsdbutil.GenerateTestFloatHistogram(count)
						case 2:
							s.H = tsdbutil.GenerateTestCustomBucketsHistogram(count)
						default:
							b.Floats = append(b.Floats, ingesterapi.Float{T: s.T, ST: s.ST, V: random.Float64()})
							continue
						}
						b.Histograms = append(b.Histograms, s)
					}
					b.end(ingesterapi.Series{Labels: lset})
				}
				f.push(b)
				f.clock.advance(time.Second)
				want := f.readWithoutResetHints()

				switch random.IntN(6) {
				case 0:
					f.crash()
					f.start()
				case 1, 2:
					_, err := f.openInstance().compactor.compact(t.Context(), now+400-random.Int64N(1500))
					require.NoError(t, err)
				default:
					if f.restart(); f.loadedSnapshot() {
						loads++
					}
				}
				f.requireStarts(starts, "all pushed samples must remain")
				require.Equal(t, want, f.readWithoutResetHints())
			}
			require.Positive(t, loads)
		})
	}
}

// TestScaleRestart compares the CPU time of a start with and without a snapshot. The head has two
// hours of samples at an interval of 15 seconds.
func TestScaleRestart(t *testing.T) {
	series, full := 1000, os.Getenv("SCALE_FULL") == "1"
	if full {
		series = 100_000
	}
	f := newStoppedFixture(t)
	f.clock.advance(2 * time.Hour)
	f.start()

	lsets, values, random := make([]labels.Labels, series), make([]float64, series), rand.New(rand.NewPCG(1, 2))
	for i := range lsets {
		lsets[i] = labels.FromStrings("__name__", fmt.Sprint("requests_total_", i%200), "job", "frontend",
			"namespace", "shop", "pod", "frontend-"+strconv.Itoa(i/200))
	}
	for scrape := range int64(480) {
		for first := 0; first < series; first += 1000 {
			b := new(batch)
			for i := first; i < first+1000; i++ {
				values[i] += float64(random.IntN(1 + i%20))
				b.floats(lsets[i], values[i], ms(testStart)+scrape*15_000)
			}
			f.push(b)
		}
	}

	measure := func(step func()) time.Duration {
		runtime.GC()
		before := cputime.Used()
		step()
		return cputime.Used() - before
	}
	stop, load := measure(f.stop), measure(f.start)
	require.True(t, f.loadedSnapshot())
	f.stop()
	require.NoError(t, recovery.RemoveSnapshots(f.tenantDir()))
	replay := measure(f.start)

	t.Logf("%d series: CPU time of the shutdown %v, of a start from the snapshot %v, of a WAL replay %v",
		series, stop, load, replay)
	if full {
		require.LessOrEqual(t, load, replay/3)
	}
}
