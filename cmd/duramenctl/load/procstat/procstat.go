// Package procstat reads the CPU and memory usage of a process from the Linux kernel. Read returns
// the usage for a process ID. Load tests and benchmarks use it to measure the server under test.
package procstat

import (
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Usage is the resource usage of a process since it started.
type Usage struct {
	// CPU is the sum of user and system CPU time.
	CPU time.Duration
	// RSS is the current resident set size and Peak is its maximum so far, both in bytes.
	RSS, Peak int64
}

// Read returns the resource usage of the process with the given ID.
func Read(pid int) (Usage, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return Usage{}, err
	}
	status, err := p.NewStatus()
	if err != nil {
		return Usage{}, err
	}

	// Read the process's CPU clock, with the ID that clock_getcpuclockid(3) would return. It has
	// nanosecond resolution, whereas /proc/PID/stat counts in steps of 10 ms.
	var cpu unix.Timespec
	err = unix.ClockGettime(int32(^pid<<3|2), &cpu)
	return Usage{time.Duration(cpu.Nano()), int64(status.VmRSS), int64(status.VmHWM)}, err
}
