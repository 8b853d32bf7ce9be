package fsutil

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// RecoverFault turns a panic of Prometheus's readers over broken bytes, or a fault in a mapped file that the disk refuses
// to read, into an error. It is called at the start of a function, and what it returns is deferred.
func RecoverFault(err *error) func() {
	before := debug.SetPanicOnFault(true)
	return func() {
		debug.SetPanicOnFault(before)
		if r := recover(); r != nil {
			*err = errors.Join(*err, fmt.Errorf("reader failed: %v", r))
		}
	}
}
