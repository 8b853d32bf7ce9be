//go:build jumpclock

package jumpclock

import (
	"os"
	"sync/atomic"
	_ "unsafe" // for go:linkname
)

// runtimeClock is the address of the function through which the Go runtime reads both clocks.
//
//go:linkname runtimeClock runtime.vdsoClockgettimeSym
var runtimeClock uintptr

// The assembly code defines shiftedClock, and reads the other two variables.
var (
	shiftedClock uintptr
	kernelClock  uintptr
	offset       *atomic.Int64
)

// Process is the clock that this process follows.
var Process = follow(os.Getenv(Variable))

func follow(path string) *Clock {
	c, err := Open(path)
	if err != nil {
		panic(err)
	}
	offset, kernelClock = &c.state.offset, runtimeClock
	runtimeClock = shiftedClock
	return c
}
