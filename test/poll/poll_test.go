package poll

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/expectfail"
	"github.com/duramendb/duramen/test/faketime"
)

func TestUntilRequiresSuccessWithinTheTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		calls := 0
		Until(t, func() bool { calls++; return calls == 3 }, time.Minute, time.Second)
		Until(t, func() error { calls++; return nil }, time.Minute, time.Second)
		require.Equal(t, 4, calls)

		require.Contains(t, expectfail.Run(t, func(t testing.TB) {
			Until(t, func() error { calls++; return fmt.Errorf("call %d", calls) }, time.Second, time.Second)
		}), "within 1s: call 7")
		require.Contains(t, expectfail.Run(t, func(t testing.TB) {
			Until(t, func() bool { time.Sleep(time.Hour); return true }, time.Minute, time.Second, "too %s", "late")
		}), "too late")
	})
}
