package ingester

import (
	"errors"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// backUp copies the ingester's directory, and returns a function that restores the copy.
func (f *fixture) backUp() (restore func()) {
	backup := tsdbtest.CrashImage(f.t, f.dir)
	return func() {
		require.NoError(f.t, os.RemoveAll(f.dir))
		require.NoError(f.t, os.CopyFS(f.dir, os.DirFS(backup)))
	}
}

// crash stops the ingester and leaves its directory and its inventory as a SIGKILL would.
func (f *fixture) crash() {
	inventory := testOptions(f.dir).InventoryDir
	f.tenants.get("a").inventory.detach() // No refresh changes the inventory while it is copied.
	records := tsdbtest.CrashImage(f.t, inventory)
	restore := f.backUp()

	f.stop()
	restore()
	require.NoError(f.t, os.RemoveAll(inventory))
	require.NoError(f.t, os.CopyFS(inventory, os.DirFS(records)))
}

// awaitRefresh waits until the inventory record of tenant "a" is up to date.
func (f *fixture) awaitRefresh() {
	require.Eventually(f.t, func() bool {
		inventory := &f.tenants.get("a").inventory
		written := inventory.current()
		ends, err := f.openInstance().tenant.inventory.logEnds(written.Logs)
		return err == nil && maps.Equal(ends, written.Logs)
	}, time.Minute, 5*time.Millisecond)
}

func (f *fixture) flush(wait bool) FlushResult {
	result, err := f.Flush(f.t.Context(), "a", wait)
	require.NoError(f.t, err)
	return result
}

func (f *fixture) remove(names ...string) {
	require.NoError(f.t, os.RemoveAll(filepath.Join(append([]string{f.dir}, names...)...)))
}

func (f *fixture) plan(mint, maxt int64) (ingesterapi.Coverage, error) {
	return f.Plan(f.t.Context(), "a", noManifest, mint, maxt)
}

func TestInventoryDetectsLostSamples(t *testing.T) {
	x, now := named("x"), ms(testStart)
	for name, lose := range map[string]func(f *fixture){
		"WAL removed after a stop":  func(f *fixture) { f.stop(); f.remove("a", wal.DirName) },
		"WAL removed after a crash": func(f *fixture) { f.crash(); f.remove("a", wal.DirName) },
		"backup unpacked over a newer WAL": func(f *fixture) {
			segment := filepath.Join(f.tenantDir(), wal.DirName, "00000000")
			backup, err := os.ReadFile(segment)
			require.NoError(f.t, err)
			f.push(new(batch).floats(x, 1, now))
			f.restart()
			f.stop()
			require.NoError(f.t, os.WriteFile(segment, backup, 0o666))
		},
		"out-of-order WAL removed": func(f *fixture) {
			f.push(new(batch).floats(x, 1, now-5000))
			f.stop()
			f.remove("a", "wbl")
		},
		"last WAL segment removed": func(f *fixture) {
			f.restart()
			f.push(new(batch).floats(x, 1, now))
			f.crash()
			f.remove("a", wal.DirName, "00000001")
		},
		"WAL removed after a flush and a write": func(f *fixture) {
			f.flush(true)
			f.push(new(batch).floats(x, 1, now))
			f.crash()
			f.remove("a", wal.DirName)
		},
		"tenant directory removed":   func(f *fixture) { f.crash(); f.remove("a") },
		"ingester directory removed": func(f *fixture) { f.stop(); f.remove() },
		"backup of an earlier run restored": func(f *fixture) {
			f.stop()
			restore := f.backUp()
			f.start()
			f.push(new(batch).floats(x, 1, now))
			f.crash()
			restore()
		},
		"backup of the same run restored": func(f *fixture) {
			restore := f.backUp()
			f.push(new(batch).floats(x, 1, now))
			f.awaitRefresh()
			f.crash()
			restore()
		},
		"backup from before an idle flush restored": func(f *fixture) {
			f.restart() // The backup has a higher segment number than the WAL after the flush.
			f.stop()
			restore := f.backUp()
			f.start()
			f.flush(true)
			f.closeTenant()
			f.push(new(batch).floats(x, 1, now))
			f.stop()
			restore()
		},
		"block removed before its upload": func(f *fixture) {
			f.catalog.mu.Lock()
			f.catalog.err = errors.New("bucket unavailable")
			f.catalog.mu.Unlock()
			block := f.flush(false).Blocks[0]
			f.stop()
			f.catalog.err = nil
			f.remove("a", block.String())
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.push(new(batch).floats(x, 1, now-1000))
			lose(f)
			f.clock.advance(24 * time.Hour)

			f.start()
			reported := slices.Clone(f.catalog.lost)
			require.NotEmpty(t, f.catalog.lost, "the manifest must record the loss before the first query")
			require.LessOrEqual(t, f.catalog.lost[0].MinTime, now-1000)
			require.Greater(t, f.catalog.lost[0].MaxTime, now-1000)
			held, err := f.plan(math.MinInt64, math.MaxInt64)
			require.NoError(t, err)
			require.Equal(t, ms(f.clock.now()), held.Floor, "shipped blocks may be missing too")

			f.clock.advance(time.Hour)
			f.restart()
			require.Equal(t, reported, f.catalog.lost, "the loss is detected once")
		})
	}
}

func TestInventoryAcceptsIntendedRemovals(t *testing.T) {
	x, now := named("x"), ms(testStart)
	for name, act := range map[string]func(f *fixture){
		"stop":  func(f *fixture) { f.stop() },
		"crash": func(f *fixture) { f.awaitRefresh(); f.crash() },
		"idle flush": func(f *fixture) {
			f.clock.advance(time.Hour)
			require.Eventually(f.t, func() bool {
				f.housekeep(f.t.Context())
				f.shipAll(f.t.Context())
				return f.tenants.get("a").currentState() == tenantClosed
			}, time.Minute, time.Millisecond)
			f.crash()
		},
		"tenant deletion": func(f *fixture) {
			finished := requested
			finished.FinishedAt = now + 1
			f.mark(finished, func() bool { return missing(f.tenantDir()) })
			f.stop()
		},
		"WAL removed after a flush": func(f *fixture) {
			f.flush(true)
			f.stop()
			f.remove("a", wal.DirName)
		},
		"directory removed after a flush and a crash": func(f *fixture) { f.flush(true); f.crash(); f.remove() },
		"directory removed after a flush and a restart": func(f *fixture) {
			f.flush(true)
			f.restart()
			f.crash()
			f.remove()
		},
		"torn record truncated by an open that fails": func(f *fixture) {
			segment := filepath.Join(f.tenantDir(), wal.DirName, "00000000")
			f.awaitRefresh()
			f.crash()
			_, err := f.tenants.get("a").inventory.check("")
			require.NoError(f.t, err)
			info, err := os.Stat(segment)
			require.NoError(f.t, err)
			require.NoError(f.t, os.Truncate(segment, info.Size()-1))
		},
		"corrupt record": func(f *fixture) {
			f.stop()
			require.NoError(f.t, os.WriteFile(f.tenants.get("a").inventory.path, nil, 0o666))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			f.push(new(batch).floats(x, 1, now-1000))
			act(f)

			f.start()
			_, err := f.plan(math.MinInt64, math.MaxInt64)
			require.NoError(t, err)
			require.Equal(t, name == "corrupt record", f.lossReports.Load() > 0, "the disk cannot be checked")
			require.Empty(t, f.catalog.lost)
		})
	}
}

// TestMissingShippedBlockRaisesFloor checks that queries are sent to the bucket for a block that
// the ingester no longer has. Otherwise they would read the last 11 hours only from ingesters.
func TestMissingShippedBlockRaisesFloor(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.clock.advance(time.Hour)
	f.push(new(batch).floats(named("x"), 1, ms(f.clock.now())))
	block := f.flush(true).Blocks[0]
	f.stop()
	f.remove("a", block.String())
	f.remove("a", wal.DirName)

	f.start()
	held, err := f.plan(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	require.Equal(t, ms(f.clock.now())+1, held.Floor)
	f.requireNoLoss()
}

func TestBlockRemovedWhileRunningRaisesFloor(t *testing.T) {
	f := newFixture(t)
	f.clock.advance(time.Hour)
	end := ms(f.clock.now())
	f.push(new(batch).floats(named("x"), 1, end))
	f.remove("a", f.flush(true).Blocks[0].String())

	// The TSDB notices the removal when it next reloads its blocks, as it does after each compaction.
	f.clock.advance(time.Minute)
	f.push(new(batch).floats(named("x"), 1, end+1000))
	f.flush(true)
	require.Eventually(t, func() bool {
		held, err := f.plan(math.MinInt64, math.MaxInt64)
		return err == nil && held.Floor == end+1
	}, time.Minute, 10*time.Millisecond)
	f.requireNoLoss()
}

func TestHeadIsRescuedWhenWALIsRemovedWhileRunning(t *testing.T) {
	f := newFixture(t)
	x, now := named("x"), ms(testStart)
	epoch := f.push(new(batch).floats(x, 1, now-1000)).TSDBEpoch
	f.remove("a", wal.DirName)
	require.Eventually(t, func() bool {
		var result ingesterapi.PushResult
		return f.send(new(batch).floats(x, 1, now), &result) == nil && result.TSDBEpoch != epoch
	}, time.Minute, 10*time.Millisecond)

	f.crash()
	f.start()
	require.Equal(t, floatsOf(1, now-1000, now), f.read()[x.String()])
	f.requireNoLoss()
}

func TestLossOfReplicatedSamplesIsReportedOnceAndOnlyToRing(t *testing.T) {
	f := newStoppedFixture(t)
	f.replicated = true
	f.start()
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.stop()
	f.remove("a")

	f.start()
	f.flush(true)
	require.EqualValues(t, 1, f.lossReports.Load())
	f.restart()
	f.flush(true)
	require.Zero(t, f.lossReports.Load(), "each report makes the disk unproven again")
	require.Empty(t, f.catalog.lost, "other zones have the samples, so queries need no permanent warning")
}

func TestQueriesFailUntilLossIsRecorded(t *testing.T) {
	f := newFixture(t)
	now := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, now))
	f.stop()
	f.remove("a")
	f.catalog.err = errors.New("bucket unavailable")

	f.start()
	_, err := f.plan(now, now)
	require.Equal(t, errkind.Unavailable, errkind.Of(err), err)
	_, err = f.plan(now+time.Hour.Milliseconds(), math.MaxInt64)
	require.NoError(t, err, "later samples are not affected")

	f.catalog.mu.Lock()
	f.catalog.err = nil
	f.catalog.mu.Unlock()
	f.flush(true)
	_, err = f.plan(now, now)
	require.NoError(t, err)
}
