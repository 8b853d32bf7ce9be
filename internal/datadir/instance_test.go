package datadir

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
)

// TestOpenRecoversStorageIDFromRingState covers an instance.json that a power failure has left
// empty.
func TestOpenRecoversStorageIDFromRingState(t *testing.T) {
	// Release 0.1.0 writes member.json.
	for _, name := range []string{"identity.json", "member.json"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(dir, "ring"), 0o755))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "ring", name),
				[]byte(`{"storage_id":"A","epoch":7}`), 0o644))
			require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), nil, 0o644))
			for range 2 {
				d, err := Open(dir, slog.New(slog.DiscardHandler))
				require.NoError(t, err)
				require.Equal(t, instance{StorageID: "A"}, d.instance)
				require.NoError(t, d.Close())
				require.NoError(t, os.RemoveAll(filepath.Join(dir, "ring")))
			}
		})
	}
}

func TestOpenRejectsNewerFormat(t *testing.T) {
	dir, data := t.TempDir(), []byte(`{"storage_id":"A","format_level":1000}`)
	require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), data, 0o644))
	_, err := Open(dir, slog.New(slog.DiscardHandler))
	require.ErrorContains(t, err, "has format level 1000")
}

func TestFormatLevelIsSavedAndNeverFalls(t *testing.T) {
	d, err := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Close()) }()
	savedLevel := func() int {
		var i instance
		require.NoError(t, fsutil.ReadJSON(filepath.Join(d.Path(), instanceName), &i))
		return max(1, i.FormatLevel)
	}

	for _, level := range []int{2, 1} {
		require.NoError(t, d.RaiseFormatLevel(level))
		require.Equal(t, 2, savedLevel())
		require.NoError(t, d.LeaveRing())
		require.Equal(t, 2, savedLevel())
	}
}

func TestRingMemberWithSamplesNeedsIngester(t *testing.T) {
	d, err := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Close()) }()
	id := d.StorageID()
	reopen := func() {
		require.NoError(t, d.Close())
		d, err = Open(d.Path(), slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		require.Equal(t, id, d.StorageID())
	}

	require.NoError(t, d.JoinRing())
	reopen()
	require.NoError(t, os.MkdirAll(filepath.Join(d.IngesterDir(), "lost+found"), 0o755))
	require.NoError(t, d.CheckWithoutIngester())
	require.NoError(t, os.Mkdir(filepath.Join(d.IngesterDir(), "team"), 0o755))
	require.ErrorContains(t, d.CheckWithoutIngester(), "prepare-shutdown")

	require.NoError(t, d.LeaveRing())
	reopen()
	require.NoError(t, d.CheckWithoutIngester())
}
