package fsutil

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// RecoverFault converts a panic, or an I/O fault in a memory-mapped file, into an error that it
// joins to *err. It protects calls to Prometheus' readers, which may panic on corrupt data. Call it
// at the start of a function as `defer RecoverFault(&err)()`.
func RecoverFault(err *error) func() {
	before := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(before)
		if r := recover(); r != nil {
			*err = errors.Join(*err, fmt.Errorf("reader failed: %v", r))
		}
	}
}
