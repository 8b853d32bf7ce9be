package recovery

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/wlog"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/head/tsdbmetrics"
)

// snapshotPrefix starts the name of the directory in which Prometheus stores a head snapshot.
//
// A snapshot holds the series, their newest chunks and the exemplars. Together with the head chunk
// files, it replaces the WAL replay. The WAL stays complete, so a snapshot can always be deleted.
const snapshotPrefix = "chunk_snapshot."

// Close closes a TSDB that Open has returned.
//
// If the TSDB was loaded from a snapshot, Prometheus writes a new snapshot after all other steps
// have succeeded. A failure of that last step loses no data, so Close does not return it.
// WriteSnapshot retries the step and reports its error.
func Close(db *tsdb.DB) error {
	if err := db.Close(); err != nil && !strings.HasPrefix(err.Error(), "chunk snapshot:") {
		return err
	}
	return nil
}

// WriteSnapshot saves the head of a TSDB after Close has succeeded. It returns the value of
// Options.Snapshot for the next Open. The caller must not pass the value to any later Open.
func WriteSnapshot(db *tsdb.DB) (digest string, err error) {
	if _, err := db.Head().ChunkSnapshot(); err != nil {
		return "", err
	}
	return snapshotDigest(db.Dir())
}

// RemoveSnapshots deletes all head snapshots in a tenant's directory, including incomplete ones.
func RemoveSnapshots(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), snapshotPrefix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// findSnapshot returns the directory of the snapshot that o.Snapshot describes, or the reason why
// it must not be loaded.
func findSnapshot(o Options, unclean bool) (dir string, err error) {
	if unclean {
		return "", errors.New("the last shutdown was unclean")
	}
	digest, err := snapshotDigest(o.Dir)
	if err != nil {
		return "", err
	}
	if digest != o.Snapshot {
		return "", errors.New("files have changed since the shutdown")
	}
	dir, _, _, err = tsdb.LastChunkSnapshot(o.Dir)
	return dir, err
}

// snapshotDigest hashes the state that a snapshot depends on: the IDs of the blocks, the sizes of
// the log segments, and the contents of the snapshot and the head chunk files. Prometheus does not
// notice if the last two lack whole records or files.
func snapshotDigest(dir string) (string, error) {
	hash, root := xxhash.New(), os.DirFS(dir)
	err := fs.WalkDir(root, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		top, _, _ := strings.Cut(path, "/")
		_, notBlock := ulid.ParseStrict(top)
		isHead := top == wal.HeadChunksDirName || strings.HasPrefix(top, snapshotPrefix)
		isLog := top == wal.DirName || top == wlog.WblDirName
		if relevant := isHead || isLog || notBlock == nil; !relevant || e.IsDir() {
			return nil
		}

		info, err := e.Info()
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintln(hash, path, info.Size()); err != nil || !isHead {
			return err
		}
		f, err := root.Open(path)
		if err != nil {
			return err
		}
		_, err = io.Copy(hash, f)
		return errors.Join(err, f.Close())
	})
	if err != nil {
		return "", err
	}
	return strconv.FormatUint(hash.Sum64(), 16), nil
}

// checkSnapshotLoaded returns an error if Prometheus has rejected the snapshot and replayed the WAL.
func checkSnapshotLoaded(reg *prometheus.Registry) error {
	for name, help := range map[string]string{
		"prometheus_tsdb_snapshot_replay_error_total":  "Total number snapshot replays that failed.",
		"prometheus_tsdb_mmap_chunk_corruptions_total": "Total number of memory-mapped chunk corruptions.",
	} {
		failures, err := tsdbmetrics.Find(reg, prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help}))
		if err != nil {
			return err
		}
		if tsdbmetrics.Value(failures, &dto.Metric{}) != 0 {
			return errors.New("the TSDB failed to load the snapshot or the head chunks")
		}
	}
	return nil
}
