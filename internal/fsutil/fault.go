package fsutil

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// RecoverFault converts a panic or a memory fault in the calling function into an error in *err.
// Prometheus' readers can panic on corrupt data, and a disk read error in a memory-mapped file
// causes a fault. Call it at the start of the function as "defer RecoverFault(&err)()".
func RecoverFault(err *error) func() {
	before := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(before)
		if r := recover(); r != nil {
			*err = errors.Join(*err, fmt.Errorf("panic or memory fault while reading data: %v", r))
		}
	}
}
