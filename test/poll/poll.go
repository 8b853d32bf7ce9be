// Package poll waits for conditions in tests that cannot wait on a channel, such as tests of real
// processes. Until repeats a check until it succeeds, and fails the test after a timeout.
package poll

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Until calls check until it returns true or a nil error, and pauses for interval between the calls.
// If no call has succeeded within the timeout, Until fails the test with the last error.
//
// Unlike require.Eventually, Until calls check in the calling goroutine. check may therefore fail the
// test, and never outlives it. Until does not interrupt check, so check must not block forever.
func Until[F func() bool | func() error](t testing.TB, check F, timeout, interval time.Duration, msgAndArgs ...any) {
	t.Helper()
	for deadline := time.Now().Add(timeout); ; time.Sleep(interval) {
		var done bool
		var problem string
		switch check := any(check).(type) {
		case func() bool:
			done = check()
		case func() error:
			err := check()
			if done = err == nil; !done {
				problem = ": " + err.Error()
			}
		}

		if time.Now().After(deadline) {
			require.FailNow(t, fmt.Sprintf("condition not met within %s%s", timeout, problem), msgAndArgs...)
		}
		if done {
			return
		}
	}
}
