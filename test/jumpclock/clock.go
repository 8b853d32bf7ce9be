// Package jumpclock lets a test move the clocks of several processes forward together, so that they live
// through weeks in minutes.
//
// The test creates a Clock, which is a file that holds an offset. A server that Build has built maps this
// file, and adds the offset to the wall clock and to the monotonic clock. The test process keeps the real
// time. Only linux/amd64 is supported.
//
// To a server, a jump looks like a pause of the process. Each ticker fires once, and a deadline that spans
// the jump expires.
package jumpclock

import (
	"errors"
	"fmt"
	"os"
	"sort"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// Variable is the environment variable from which a server reads the path of the clock file.
const Variable = "JUMPCLOCK_FILE"

// state is the content of a clock file.
type state struct {
	offset atomic.Int64 // in seconds
	count  atomic.Int64 // number of valid elements of jumps
	jumps  [1 << 16]jump
}

// jump records the offset that applies from a real time on.
type jump struct{ realNanos, offset int64 }

// Clock is a mapped clock file. Only one goroutine may call Forward.
type Clock struct {
	mapping []byte
	state   *state
}

// Open maps a clock file. A new file starts at the real time. The caller must call Close.
func Open(path string) (*Clock, error) {
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	const size = int(unsafe.Sizeof(state{}))
	if err := file.Truncate(int64(size)); err != nil {
		return nil, err
	}
	mapping, err := syscall.Mmap(int(file.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", path, err)
	}
	return &Clock{mapping, (*state)(unsafe.Pointer(&mapping[0]))}, nil
}

// Close unmaps the file.
func (c *Clock) Close() error { return syscall.Munmap(c.mapping) }

// Now returns the time of the servers. It is for the test process, whose own clock does not jump.
func (c *Clock) Now() time.Time {
	return time.Now().Round(0).Add(time.Duration(c.state.offset.Load()) * time.Second)
}

// Forward moves the clock by d, rounded down to seconds. It fails after 65,536 jumps.
func (c *Clock) Forward(d time.Duration) error {
	n := c.state.count.Load()
	if int(n) == len(c.state.jumps) {
		return errors.New("too many clock jumps")
	}
	offset := c.state.offset.Load() + int64(d/time.Second)
	c.state.jumps[n] = jump{time.Now().UnixNano(), offset}
	c.state.count.Store(n + 1)
	c.state.offset.Store(offset)
	return nil
}

// kernelTick bounds how far the modification time of a file lags behind the real time.
const kernelTick = 10 * time.Millisecond

// FileTime converts the modification time of a file, which the kernel takes from the real clock, to the
// time of the servers. A file that was written just before a jump can seem to be younger than it is.
func (c *Clock) FileTime(modified time.Time) time.Time {
	jumps := c.state.jumps[:c.state.count.Load()]
	latest := modified.Add(kernelTick).UnixNano()
	next := sort.Search(len(jumps), func(i int) bool { return jumps[i].realNanos > latest })
	if next == 0 {
		return modified
	}
	return modified.Add(time.Duration(jumps[next-1].offset) * time.Second)
}
