package admission

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

func TestLeaseGrowsInAllLimitsOrInNone(t *testing.T) {
	for name, c := range map[string]struct {
		account, first, second int64
		want                   error
	}{
		"account":      {10, 20, 20, memaccount.ErrExhausted},
		"first share":  {20, 10, 20, ErrFull},
		"second share": {20, 20, 10, ErrFull},
	} {
		t.Run(name, func(t *testing.T) {
			accounts := memaccount.New(memaccount.Config{DefaultLimit: c.account}, slog.New(slog.DiscardHandler), nil)
			shares := Shares{New(Config{Capacity: c.first}).Share("client"), New(Config{Capacity: c.second}).Share("a")}
			lease := NewLease(accounts.NewCharge("a", memaccount.Requests), shares)
			requireHeld := func(n int64) {
				t.Helper()
				first, _ := shares[0].Usage()
				second, _ := shares[1].Usage()
				require.Equal(t, []int64{n, n, n, n},
					[]int64{lease.Held(), accounts.Usage("a")["requests"], first, second})
			}

			require.NoError(t, lease.Try(6))
			require.ErrorIs(t, lease.Try(5), c.want)
			requireHeld(6)
			require.NoError(t, lease.Try(4))
			requireHeld(10)
			lease.Release()
			lease.Release()
			requireHeld(0)
		})
	}
}
