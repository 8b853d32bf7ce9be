package wal_test

import (
	"context"
	"math"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/test/tsdbtest"
)

func TestMain(m *testing.M) { tsdbtest.Main(m) }

func TestBackupOfInterruptedOpenIsKeptOnlyIfSegmentsWereDeleted(t *testing.T) {
	dir := t.TempDir()
	a := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, a.DB, tsdbtest.Ledger{}, 10, 0, 10)
	require.NoError(t, a.DB.Close())

	backup := filepath.Join(dir, wal.BackupPrefix+"1")
	require.NoError(t, os.Mkdir(backup, 0o777))
	require.NoError(t, wal.LinkTree(filepath.Join(dir, wal.DirName), filepath.Join(backup, wal.DirName)))
	lost, err := wal.LoadBackups(dir)
	require.NoError(t, err)
	require.Empty(t, lost)
	require.NoDirExists(t, backup, "the backup must be removed if nothing was repaired")

	require.NoError(t, os.Mkdir(backup, 0o777))
	require.NoError(t, wal.LinkTree(filepath.Join(dir, wal.DirName), filepath.Join(backup, wal.DirName)))
	require.NoError(t, os.Remove(filepath.Join(dir, wal.DirName, "00000000")))
	lost, err = wal.LoadBackups(dir)
	require.NoError(t, err)
	require.Len(t, lost, 1)
	require.FileExists(t, filepath.Join(backup, wal.ReportName))
	again, err := wal.LoadBackups(dir)
	require.NoError(t, err)
	require.Equal(t, lost, again)
}

func TestGuardSeriesIsNotVisible(t *testing.T) {
	dir := t.TempDir()
	o := tsdbtest.Open(t, dir)
	tsdbtest.Fill(t, o.DB, tsdbtest.Ledger{}, 2, 0, 2)
	require.NoError(t, o.DB.Close())
	require.NoError(t, wal.ReserveRefs(dir, 2, 40))
	o = tsdbtest.Open(t, dir)
	require.EqualValues(t, 2, o.DB.Head().NumSeries())
	q, err := o.DB.Querier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	names, _, err := q.LabelNames(context.Background(), nil)
	require.NoError(t, err)
	require.Equal(t, []string{labels.MetricName}, names)
	require.NoError(t, q.Close())
}
