// Package cputime measures the CPU time of the current process for benchmarks. Unlike elapsed time,
// CPU time includes all goroutines and the garbage collector, and it depends little on other load
// on the machine. To measure another process, use package cmd/duramenctl/load/procstat.
package cputime

import (
	"fmt"
	"syscall"
	"time"
)

// Used returns the user and system CPU time that the process has consumed since it started.
// Subtract two readings to measure the work between them.
//
// Used panics if getrusage(2) fails, which happens only for invalid arguments.
func Used() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(fmt.Errorf("getrusage: %w", err))
	}

	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
