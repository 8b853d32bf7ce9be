package datadir

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ring"
)

// TestOpenRecoversStorageIDFromRingState covers an instance.json that a power failure has left
// empty.
func TestOpenRecoversStorageIDFromRingState(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "ring"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "ring", "member.json"),
		[]byte(`{"storage_id":"A","epoch":7}`), 0o644))
	require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), nil, 0o644))
	for range 2 {
		d, err := Open(dir, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		require.Equal(t, instance{StorageID: "A"}, d.instance)
		require.NoError(t, d.Close())
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "ring")))
	}
}

func TestOpenRejectsNewerFormat(t *testing.T) {
	dir, data := t.TempDir(), []byte(`{"storage_id":"A","format_level":1000}`)
	require.NoError(t, os.WriteFile(filepath.Join(dir, instanceName), data, 0o644))
	_, err := Open(dir, slog.New(slog.DiscardHandler))
	require.ErrorContains(t, err, "has format level 1000")
}

func TestUseFormatSavesOnlyFinalizedLevel(t *testing.T) {
	d, err := Open(t.TempDir(), slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	defer func() { require.NoError(t, d.Close()) }()
	savedLevel := func() int {
		var i instance
		require.NoError(t, fsutil.ReadJSON(filepath.Join(d.Path(), instanceName), &i))
		return max(1, i.FormatLevel)
	}

	for _, finalized := range []int{1, 2} {
		allowed, err := d.UseFormat(2, finalized)
		require.NoError(t, err)
		require.Equal(t, finalized == 2, allowed)
		require.Equal(t, finalized, savedLevel())
		require.NoError(t, d.LeaveRing())
		require.Equal(t, finalized, savedLevel())
	}
}

// TestCheckZoneOrdinal checks that an ingester cannot change its zone or ordinal while it holds
// samples that are not uploaded.
func TestCheckZoneOrdinal(t *testing.T) {
	path := t.TempDir()
	open := func() *Dir {
		d, err := Open(path, slog.New(slog.DiscardHandler))
		require.NoError(t, err)
		t.Cleanup(func() { _ = d.Close() })
		return d
	}
	d := open()
	id := d.instance.StorageID
	require.NoError(t, d.CheckZoneOrdinal("a", 1, ingester.UnshippedOnDisk), "a new directory accepts any position")
	require.NoError(t, d.SetZoneOrdinal(&ZoneOrdinal{"a", 1}))
	walDir := filepath.Join(d.IngesterDir(), "team-a", "wal")
	require.NoError(t, os.MkdirAll(walDir, 0o755))
	require.NoError(t, d.Close())

	d = open()
	require.Equal(t, id, d.instance.StorageID)
	require.NoError(t, d.CheckZoneOrdinal("a", 1, ingester.UnshippedOnDisk))
	require.NoError(t, d.CheckZoneOrdinal("a", ring.NoOrdinal, ingester.UnshippedOnDisk),
		"the ingester recovers its claimed ordinal later")
	for _, at := range []ZoneOrdinal{{"b", 1}, {"a", 2}, {"", 1}, {"b", ring.NoOrdinal}} {
		err := d.CheckZoneOrdinal(at.Zone, at.Ordinal, ingester.UnshippedOnDisk)
		require.ErrorContains(t, err, "ordinal 1 of zone a")
		require.ErrorContains(t, err, "team-a")
		require.ErrorContains(t, err, "prepare-shutdown")
	}
	require.NoError(t, os.Remove(walDir))
	require.NoError(t, d.CheckZoneOrdinal("b", 1, ingester.UnshippedOnDisk), "all samples are uploaded")
	require.NoError(t, os.Mkdir(walDir, 0o755))
	require.Error(t, d.CheckZoneOrdinal("b", 1, ingester.UnshippedOnDisk))

	require.NoError(t, d.LeaveRing())
	require.NoError(t, d.Close())
	d = open()
	require.Equal(t, id, d.instance.StorageID)
	require.NoError(t, d.CheckZoneOrdinal("b", 1, ingester.UnshippedOnDisk),
		"the ingester left after uploading all samples")
}
