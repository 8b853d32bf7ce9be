// Package cores divides the CPU cores of a process among queries, and gives writes priority over them.
//
// The Go scheduler has no priorities. If more goroutines compute than there are cores, a write waits behind all of
// them at each of its steps. Queries therefore compute in short turns, one per core, and wait in a queue in between.
// Each running write withholds one core from that queue.
//
// A write must first be noticed. While all threads of the Go scheduler are busy, it polls the network only every
// 10 ms. AddSpareThread provides a thread that queries do not occupy.
package cores

import (
	"runtime"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/tenant/budget/admission"
)

// writePause is the time without writes after which a Turn no longer waits for a core. It exceeds the usual
// scrape intervals.
const writePause = 2 * time.Minute

// Scheduler is a semaphore with one unit per core. It is safe for concurrent use, and starts no goroutine.
type Scheduler struct {
	*admission.Semaphore

	cores     int
	created   time.Time
	writes    atomic.Int64 // number of running writes
	busyUntil atomic.Int64 // writePause after the start of the latest write, in nanoseconds since created
}

// New returns a Scheduler for the given number of cores, which must be positive.
func New(cores int) *Scheduler {
	return &Scheduler{
		Semaphore: admission.New(admission.Config{Capacity: int64(cores)}), cores: cores, created: time.Now(),
	}
}

// AddSpareThread lets Go run one goroutine more than there are cores. It affects the whole process.
func (s *Scheduler) AddSpareThread() { runtime.GOMAXPROCS(s.cores + 1) }

// BeginWrite withholds a core from queries until EndWrite is called. It never blocks.
//
// Writes withhold at most half of the cores. A write may wait for a lock or a disk, and queries must not starve.
func (s *Scheduler) BeginWrite() {
	s.busyUntil.Store(int64(time.Since(s.created) + writePause))
	if s.writes.Add(1) <= int64(s.cores/2) {
		s.Withhold(1)
	}
}

// EndWrite undoes BeginWrite.
func (s *Scheduler) EndWrite() {
	if s.writes.Add(-1) < int64(s.cores/2) {
		s.Withhold(-1)
	}
}

// ReceivesWrites reports whether a write has begun recently.
func (s *Scheduler) ReceivesWrites() bool {
	until := s.busyUntil.Load()
	return until > 0 && int64(time.Since(s.created)) < until
}
