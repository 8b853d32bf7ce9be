package wal

import (
	"os"
	"testing"
	"time"
)

// This file exposes internals to the tests in package wal_test. These tests open a TSDB with
// package recovery, which imports this package.

const ReportName = reportName

var (
	LoadBackups = loadBackups
	LinkTree    = linkTree
	Syncfs      = syncfs
)

// ReserveRefs calls reserveRefs for logs with the given highest defined and used series references.
func ReserveRefs(dir string, defined, used uint64) error {
	logs := &tenantLogs{dir: dir, refs: refReader{defined: defined, used: used}}
	return logs.reserveRefs(0, defined)
}

// OpenTestSyncer returns an open Syncer that uses the given ticks and sync function.
func OpenTestSyncer(t *testing.T, opts SyncerOptions, ticks <-chan time.Time, syncfs func(*os.File) error) *Syncer {
	t.Helper()
	w := openSyncer(t, opts.OnCommit, opts.Dir, opts.OnError)
	w.ticks, w.opts.SyncVolume = ticks, syncfs
	return w
}
