package memaccount

import (
	"log/slog"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMetadataOfManyTenantsLeavesRoomForAlerts(t *testing.T) {
	a := New(Config{StateBytes: 1 << 20, DefaultLimit: 1 << 20}, slog.New(slog.DiscardHandler), nil)
	for n := range 100 {
		charge := a.NewCharge(strconv.Itoa(n), Metadata)
		require.NoError(t, charge.Grow(a.Available(strconv.Itoa(n), Metadata)))
	}
	require.Greater(t, a.Available("other", Alerts), int64(1<<18))
}
