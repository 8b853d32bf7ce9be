package lifecycle

import (
	"testing"
	"time"
)

// TestRestartKeepsOutOfOrderChunksOfRecreatedSeries covers a series that was removed from the head
// and created again, and therefore has two references in the WAL. After a restart, the series uses
// the first reference. In the next WAL replay, the record for the second reference must not replace
// the out-of-order chunks that were written in between.
func TestRestartKeepsOutOfOrderChunksOfRecreatedSeries(t *testing.T) {
	w := newTestEnv(t, 0, newMemoryStore(t, 0))
	w.push([]point{{0, w.nowMs()}})
	w.flush(true) // Removes the series from the head.
	w.advance(time.Hour)
	w.push([]point{{0, w.nowMs()}}) // Recreates the series with a new reference.
	w.restart()
	var late []point
	for i := range int64(40) { // Enough to complete an out-of-order chunk of 32 samples.
		late = append(late, point{0, w.nowMs() - 1000*(i+1)})
	}
	w.push(late)
	w.check()
	w.restart()
	w.check()
	w.flush(true)
	w.restart()
	w.check()
}

// TestRestartKeepsChunkFileNumbersIncreasing restarts the node after its out-of-order chunks were
// compacted and their files deleted. New out-of-order chunks must not be treated as already
// compacted because their file has a lower number.
func TestRestartKeepsChunkFileNumbersIncreasing(t *testing.T) {
	w := newTestEnv(t, 0, newMemoryStore(t, 0))
	w.push([]point{{0, w.nowMs()}})
	late := func(n int64) (ps []point) {
		for i := range n {
			ps = append(ps, point{0, w.nowMs() - 1000*(i+1)})
		}
		return ps
	}
	w.push(late(33)) // Completes one chunk and starts a second.
	w.flush(true)
	w.restart()
	w.flush(true)
	w.advance(time.Hour)
	w.push([]point{{0, w.nowMs()}})
	w.push(late(33))
	w.check()
	w.flush(true)
	w.check()
}

// TestShippedSamplesVisibleAfterDiskLoss restarts the ingester on an empty disk. The ingester no
// longer has the samples that it uploaded earlier, so it must not report coverage of their time
// range.
func TestShippedSamplesVisibleAfterDiskLoss(t *testing.T) {
	w := newTestEnv(t, 0, newMemoryStore(t, 0))
	w.push([]point{{0, w.nowMs() - 1000}, {1, w.nowMs()}})
	w.flush(true)
	w.advance(time.Minute)
	w.loseDisk()
	w.check()
	w.push([]point{{0, w.nowMs()}}) // Recreates the tenant's directory.
	w.check()
	w.flush(true)
	w.check()
}
