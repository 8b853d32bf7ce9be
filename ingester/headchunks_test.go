package ingester

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/test/poll"
)

// lateChunks returns 100 out-of-order samples, which fill several chunks.
func lateChunks() *batch {
	times := make([]int64, 100)
	for i := range times {
		times[i] = ms(testStart) - minuteMs + int64(i)
	}
	return new(batch).floats(named("x"), 1, times...)
}

func TestFirstHeadChunkDuringTruncationKeepsSamples(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.stop()
	path := func(n int) string {
		return filepath.Join(f.tenantDir(), wal.HeadChunksDirName, fmt.Sprintf("%06d", n))
	}
	header := append(binary.BigEndian.AppendUint32(nil, chunks.MagicHeadChunks), 1, 0, 0, 0)
	for n := range 500 { // These files make the truncation slow.
		require.NoError(t, os.WriteFile(path(n+1), header, 0o600))
	}
	f.start()
	inst, done := f.openInstance(), make(chan error, 1)
	require.FileExists(t, path(1))

	go func() {
		_, err := inst.compactor.compact(t.Context(), ms(testStart))
		done <- err
	}()
	poll.Until(t, func() bool { return !fsutil.Exists(path(1)) }, time.Minute, 0)
	require.Empty(t, f.push(lateChunks()).Rejected)
	require.NoError(t, <-done)

	later := lateChunks()
	for i := range later.Floats {
		later.Floats[i].T += 1000
	}
	require.Empty(t, f.push(later).Rejected)
	require.Len(t, f.read()[named("x").String()], 201)
	f.flush(true)
	require.Len(t, f.read()[named("x").String()], 201)
}

func TestTruncationPausesOnlyUntilFirstHeadChunk(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	inst := f.openInstance()
	pauses := func() bool {
		inst.compactor.lock <- struct{}{}
		defer func() { <-inst.compactor.lock }()
		defer inst.compactor.guardChunkFiles()()
		require.False(t, inst.compactor.oooPause.running())
		inst.compactor.onGC.PostDeletion(nil)
		return inst.compactor.oooPause.running()
	}

	require.True(t, pauses())
	f.push(lateChunks())
	require.False(t, pauses())
}
