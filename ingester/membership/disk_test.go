package membership

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
)

var discard = slog.New(slog.DiscardHandler)

func openDir(t *testing.T) *datadir.Dir {
	dir, err := datadir.Open(t.TempDir(), discard)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, dir.Close()) })
	return dir
}

func openDisk(t *testing.T, dir *datadir.Dir, markerDir, bootID string) *Disk {
	d, err := OpenDisk(dir, markerDir, bootID)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, d.Close(false)) })
	return d
}

// activeDisk returns a disk that has joined in epoch 2, and has stored epoch 5 with the fence 4.
func activeDisk(t *testing.T) *Disk {
	d := openDisk(t, openDir(t), t.TempDir(), "boot")
	require.NoError(t, d.update(func(s *diskstate.State) {
		s.SetRecord(&record.Record{
			Cluster: "bucket/1", Epoch: 5, Fence: 4, Phase: record.Open, Factor: 3,
			Disks: []record.Disk{{StorageID: s.StorageID, Instance: "i", Joined: 2}},
		})
		s.Generation, s.Introduced = 2, 2
		s.Run, s.Phase = "run", diskstate.Running
		s.ReplaceWitnessedRun("peer", s.Unknown, "first")
	}))
	require.NoError(t, d.marker.Create(d.markerPaths, d.bootID+"run"))
	return d
}

func TestDiskAdmitsRequests(t *testing.T) {
	for name, c := range map[string]struct {
		change      func(*diskstate.State)
		read, write bool
	}{
		"active":           {func(*diskstate.State) {}, true, true},
		"later fence":      {func(s *diskstate.State) { s.Record.Fence = 5 }, true, false},
		"not introduced":   {func(s *diskstate.State) { s.Introduced = 1 }, true, false},
		"retired":          {func(s *diskstate.State) { s.Self.Retired = 4 }, true, false},
		"abandoned":        {func(s *diskstate.State) { s.Self.Abandoned = 4 }, false, false},
		"no record":        {func(s *diskstate.State) { s.SetRecord(nil) }, false, false},
		"migrating":        {func(s *diskstate.State) { s.Record.Phase = record.Migrating }, false, false},
		"diverged":         {func(s *diskstate.State) { s.Diverged = true }, false, false},
		"starting":         {func(s *diskstate.State) { s.Phase = diskstate.Starting }, false, false},
		"unproven":         {func(s *diskstate.State) { s.Unproven = "test" }, false, false},
		"other generation": {func(s *diskstate.State) { s.Self.Started = 4 }, false, false},
	} {
		d := activeDisk(t)
		require.NoError(t, d.update(c.change))
		require.Equal(t, c.write, d.CheckWrite(4) == nil, name)
		epoch, generation, err := d.CheckRead()
		require.Equal(t, c.read, err == nil, name)
		require.Equal(t, c.read, epoch == 5 && generation == 2, name)
	}
}

func TestOpenDiskContinuesRunOnlyAfterProcessCrash(t *testing.T) {
	rollBack := func(d *Disk) error {
		old, err := os.ReadFile(d.markerPaths.Inside)
		return errors.Join(err, d.Committed(), os.WriteFile(d.markerPaths.Inside, old, 0o600))
	}
	corrupt := func(d *Disk) error { return os.Truncate(filepath.Join(d.dir.RingDir(), stateName), 1) }
	for name, c := range map[string]struct {
		event    func(*Disk) error
		boot     string
		phase    diskstate.Phase
		unproven bool
	}{
		"crash":         {(*Disk).Committed, "boot", diskstate.Running, false},
		"reboot":        {(*Disk).Committed, "other", diskstate.Starting, true},
		"rollback":      {rollBack, "boot", diskstate.Starting, true},
		"corrupt state": {corrupt, "boot", diskstate.Starting, false},
		"clean stop":    {func(d *Disk) error { return d.Close(true) }, "other", diskstate.Stopped, false},
		"reported loss": {func(d *Disk) error { return d.ReportLoss("test") }, "boot", diskstate.Running, true},
	} {
		d := activeDisk(t)
		require.NoError(t, errors.Join(c.event(d), d.Close(false)), name)
		s := openDisk(t, d.dir, filepath.Dir(d.markerPaths.Outside), c.boot).state.Load()
		require.Equal(t, c.phase, s.Phase, name)
		require.Equal(t, c.unproven, s.Unproven != "", name)
		require.Equal(t, name == "crash", s.Readable(), name)
		require.Equal(t, name == "crash", s.WitnessedRun("peer") == "first", name)
	}
}

func TestOpenDiskRejectsMarkerInDataDirectory(t *testing.T) {
	dir, link := activeDisk(t).dir, filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(dir.RingDir(), link))
	for _, path := range []string{dir.Path(), dir.RingDir(), link} {
		_, err := OpenDisk(dir, path, "boot")
		require.ErrorContains(t, err, "must be outside")
	}
}
