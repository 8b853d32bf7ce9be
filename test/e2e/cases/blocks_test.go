package cases

import (
	"errors"
	"io/fs"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/poll"
)

// TestSampleAtBlockMaxTime checks that a sample whose timestamp equals the block's MaxTime is
// returned both before and after compaction. Old Prometheus releases wrote such blocks.
func TestSampleAtBlockMaxTime(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	p := start(t, dir, "-manifest.reconcile-interval=1s", "-manifest.idle-reconcile-interval=1s",
		"-compactor.interval=1h")
	c := newClient(t, p, "")
	begin := time.Now().Add(-72 * time.Hour).Truncate(2 * time.Hour).UnixMilli()
	end := begin + 2*time.Hour.Milliseconds()
	samples := func() int {
		got, err := c.Samples(t.Context(), "odd", end+60_000, 3*time.Hour.Milliseconds())
		if err != nil || len(got) == 0 { // The block has not been imported yet.
			return 0
		}
		return len(got[0].Values)
	}
	for n, want := range []int{2, 3} {
		writeExternalBlock(t, filepath.Join(dir, "data", "bucket", "anonymous"), end, begin+int64(n), end)
		poll.Until(t, func() bool { return samples() == want }, time.Minute, 100*time.Millisecond,
			"%d samples", want)
	}
	a, err := c.Post(t.Context(), "/compactor/run?tenant=anonymous&wait=true")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, a.Status, a.Body)
	status, err := c.Get(t.Context(), "/compactor")
	require.NoError(t, err)
	require.Contains(t, strings.ReplaceAll(status.Body, " ", ""), `"blocks":1,`,
		"the blocks must be compacted into one")
	require.Equal(t, 3, samples())
}

// writeExternalBlock writes a block as another program would, with one sample at each of the given
// times, and moves it into the tenant directory. The modification time of its files is two hours in
// the past.
func writeExternalBlock(t *testing.T, tenantDir string, maxt int64, times ...int64) {
	t.Helper()
	to := t.TempDir()
	writer, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), to, 1<<40)
	require.NoError(t, err)
	app := writer.AppenderV2(t.Context())
	for _, at := range times {
		_, err := app.Append(0, labels.FromStrings(labels.MetricName, "odd"), 0, at, 1, nil, nil, storage.AOptions{})
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	id, err := writer.Flush(t.Context())
	require.NoError(t, err)
	require.NoError(t, writer.Close())
	dir := filepath.Join(to, id.String())
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.MaxTime = maxt
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o644))
	old := time.Now().Add(-2 * time.Hour)
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chtimes(path, old, old))
	}))
	require.NoError(t, os.MkdirAll(tenantDir, 0o755))
	require.NoError(t, os.Rename(dir, filepath.Join(tenantDir, id.String())))
}
