package procstat

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOwnProcess(t *testing.T) {
	before, err := Read(os.Getpid())
	require.NoError(t, err)
	after := before
	for after.CPU <= before.CPU { // Use CPU until the clock advances.
		after, err = Read(os.Getpid())
		require.NoError(t, err)
	}
	require.Greater(t, after.RSS, int64(1<<20))
	require.GreaterOrEqual(t, after.Peak, int64(1<<20))
	require.Less(t, after.Peak, int64(1<<40))
}

func TestNoSuchProcess(t *testing.T) {
	_, err := Read(1 << 30)
	require.ErrorIs(t, err, os.ErrNotExist)
}
