package ingester

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// replayHook is a log handler that calls replayed when Prometheus has replayed a WAL.
type replayHook struct {
	slog.Handler

	replayed func()
}

func (h replayHook) Enabled(context.Context, slog.Level) bool { return true }
func (h replayHook) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h replayHook) WithGroup(string) slog.Handler            { return h }

func (h replayHook) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "WAL replay completed" {
		h.replayed()
	}
	return nil
}

// TestFailedSyncDuringOpenReopensTenant covers a sync that fails while the tenant has no instance
// to restart. The tenant must be opened again, because only that rewrites the unsynced segments.
func TestFailedSyncDuringOpenReopensTenant(t *testing.T) {
	f := newStoppedFixture(t)
	var opens atomic.Int64
	f.log = replayHook{slog.DiscardHandler, func() {
		if opens.Add(1) == 1 {
			f.syncFailed([]string{filepath.Join(f.opts.Dir, "a")}, errors.New("disk error"))
		}
	}}
	f.start()
	if err := f.send(new(batch).floats(named("x"), 1, ms(testStart)), &ingesterapi.PushResult{}); err != nil {
		require.ErrorIs(t, err, errReopening)
	}
	require.Eventually(t, func() bool { return opens.Load() == 2 }, 10*time.Second, time.Millisecond)
	f.tenants.get("a").waitReopened(t.Context())
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	require.Equal(t, floatsOf(1, ms(testStart)), f.read()[named("x").String()])
}

func TestEmptyTenantDirectoryGetsCreationTime(t *testing.T) {
	f := newStoppedFixture(t)
	f.start()
	tenant := f.tenants.get("a")
	if tenant == nil {
		tenant = &tenantDB{ing: f.Ingester, id: "a", dir: filepath.Join(f.opts.Dir, "a")}
	}
	require.NoError(t, f.tenantDeletions.createDir(tenant))
	at := createdAt(tenant.dir)
	require.Positive(t, at)
	require.NoError(t, os.Remove(createdAtFile(tenant.dir)))
	require.NoError(t, f.tenantDeletions.createDir(tenant))
	require.Equal(t, at, createdAt(tenant.dir))
}
