package cluster

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestHosts checks the simulated network that other tests rely on. A disconnected host neither
// accepts nor resets connections. Partitioned hosts reach only each other. The test process always
// reaches every host.
func TestHosts(t *testing.T) {
	if !enterNamespace(t) {
		return
	}
	w, err := NewNetwork(3)
	require.NoError(t, err)
	defer w.Close()
	const port = 9
	reaches := func(from, to int) bool {
		binary, args := w.Host(from).wrap("bash",
			[]string{"-c", fmt.Sprintf("exec 3<>/dev/tcp/%s/%d; echo $?", w.Host(to).Address, port)})
		err := runWithin(500*time.Millisecond, binary, args...)
		// A connection reset also proves that the host is reachable.
		return err == nil || err.Error() == "exit status 1"
	}
	require.True(t, reaches(0, 1))
	require.NoError(t, w.Host(1).Disconnect())
	require.False(t, reaches(0, 1), "a disconnected host must not even reset connections")
	require.False(t, reaches(1, 2))
	require.True(t, reaches(0, 2))
	dialer := net.Dialer{Timeout: time.Second}
	_, err = dialer.DialContext(t.Context(), "tcp", w.Host(1).Service+":9")
	require.ErrorContains(t, err, "refused", "the test process must reach a disconnected host")

	require.NoError(t, w.Host(1).Partition())
	require.NoError(t, w.Host(2).Partition())
	require.True(t, reaches(1, 2))
	require.False(t, reaches(0, 2))
	require.NoError(t, w.Host(1).Reconnect())
	require.NoError(t, w.Host(2).Reconnect())
	require.True(t, reaches(2, 0))
	require.True(t, reaches(0, 1))
}

func runWithin(d time.Duration, binary string, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return exec.CommandContext(ctx, binary, args...).Run()
}
