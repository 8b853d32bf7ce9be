package cases

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// TestExhaustedFileDescriptorsFailHealthz writes more tenants than the open file limit allows.
// The server must report the fault, and it must keep enough descriptors to write a block.
func TestExhaustedFileDescriptorsFailHealthz(t *testing.T) {
	t.Parallel()
	p := start(t, t.TempDir())
	var limit unix.Rlimit
	require.NoError(t, unix.Prlimit(p.PID(), unix.RLIMIT_NOFILE, nil, &limit))
	require.NoError(t, unix.Prlimit(p.PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 96, Max: limit.Max}, nil))

	c := newClient(t, p, "")
	for i := 0; ; i++ {
		require.Less(t, i, 96, "every write succeeded")
		c.Tenant = fmt.Sprint("team-", i)
		if res := pushAt(t, c, "up", time.Now(), 1); !res.OK() {
			require.Equal(t, http.StatusServiceUnavailable, res.Status, res.Body)
			require.Contains(t, res.Body, "too many open files")
			break
		}
	}

	// A temporary file may have caused the rejection. Lower the limit so that the shortage lasts.
	require.NoError(t, unix.Prlimit(p.PID(), unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 92, Max: limit.Max}, nil))
	res, err := c.Get(t.Context(), "/healthz")
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, res.Status, res.Body)
	require.Contains(t, res.Body, "raise the limit (ulimit -n)")

	res, err = c.Post(t.Context(), "/ingester/flush?tenant=team-0&wait=true")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, res.Status, res.Body)

	require.NoError(t, unix.Prlimit(p.PID(), unix.RLIMIT_NOFILE, &limit, nil))
	res, err = c.Get(t.Context(), "/healthz")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, res.Status, res.Body)
}
