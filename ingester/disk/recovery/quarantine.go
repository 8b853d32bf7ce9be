package recovery

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// QuarantineDirName is the directory for unreadable blocks within a tenant's directory.
	QuarantineDirName = "quarantine"
	quarantineSuffix  = ".json"
)

// QuarantinedBlock describes a local block that was moved to the quarantine directory because it is
// unreadable.
type QuarantinedBlock struct {
	ULID ulid.ULID `json:"ulid"`
	// MinTime and MaxTime bound the samples of the block, in milliseconds. MaxTime is exclusive. If
	// the time range is unknown, they span all int64 values.
	MinTime int64 `json:"min_time"`
	MaxTime int64 `json:"max_time"`
	// Reason is the error that caused the quarantine.
	Reason string `json:"reason"`
	// Dir is the path of the block in the quarantine directory.
	Dir string `json:"-"`
}

// BlockDirs returns the paths of the block directories in dir, by block ID.
func BlockDirs(dir string) (map[ulid.ULID]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	out := map[ulid.ULID]string{}
	for _, e := range entries {
		if id, err := ulid.ParseStrict(e.Name()); err == nil && e.IsDir() {
			out[id] = filepath.Join(dir, e.Name())
		}
	}
	return out, nil
}

// quarantineCorruptBlocks moves the unreadable blocks in dir to the quarantine directory.
// Prometheus does not handle such blocks well: a corrupt block prevents it from opening the TSDB,
// and it silently skips a block without a valid meta.json. blockRange is the duration of a local
// block in milliseconds.
func quarantineCorruptBlocks(ctx context.Context, dir string, blockRange int64, deep bool, log *slog.Logger) error {
	blocks, err := BlockDirs(dir)
	if err != nil {
		return err
	}

	for id, blockDir := range blocks {
		reason := checkBlock(ctx, blockDir, id, deep, log)
		switch {
		case reason == nil:
			continue
		case errors.Is(reason, errMetaNotWritten), errors.Is(reason, unix.EMFILE), errors.Is(reason, unix.ENFILE):
			// The block may be intact, so the open fails and is retried.
			return fmt.Errorf("failed to check block %s: %w", id, reason)
		}

		if err := quarantine(ctx, dir, id, blockDir, blockRange, reason); err != nil {
			return fmt.Errorf("failed to quarantine block %s: %w", id, err)
		}
		log.Error("block quarantined", "block", id, "dir", dir, "err", reason)
	}
	return nil
}

// quarantine moves one block to the quarantine directory. It writes the reason to disk first, so
// that a crash cannot leave a quarantined block without a reason.
func quarantine(ctx context.Context, dir string, id ulid.ULID, blockDir string, blockRange int64, reason error) error {
	q := QuarantinedBlock{ULID: id, Reason: reason.Error()}
	q.MinTime, q.MaxTime = readBlockRange(ctx, blockDir, id, blockRange)
	if ctx.Err() != nil { // The block was not read completely. It may be intact, and its time range is unknown.
		return ctx.Err()
	}

	to := filepath.Join(dir, QuarantineDirName)
	if err := os.MkdirAll(to, 0o777); err != nil {
		return err
	}
	if err := fsutil.WriteJSON(filepath.Join(to, id.String()+quarantineSuffix), q); err != nil {
		return err
	}
	if err := os.Rename(blockDir, filepath.Join(to, id.String())); err != nil {
		return err
	}
	return errors.Join(fsutil.SyncDir(to), fsutil.SyncDir(dir))
}

// listQuarantined returns all blocks in the quarantine directory of the tenant in dir.
func listQuarantined(dir string) ([]QuarantinedBlock, error) {
	dir = filepath.Join(dir, QuarantineDirName)
	blocks, err := BlockDirs(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	out := make([]QuarantinedBlock, 0, len(blocks))
	for id, blockDir := range blocks {
		q := QuarantinedBlock{MinTime: math.MinInt64, MaxTime: math.MaxInt64, Reason: "reason unknown"}
		if err := fsutil.ReadJSON(blockDir+quarantineSuffix, &q); err != nil {
			q.MinTime, q.MaxTime = math.MinInt64, math.MaxInt64
		}
		q.ULID, q.Dir = id, blockDir
		out = append(out, q)
	}
	return out, nil
}

// errMetaNotWritten means that a rebuilt meta.json could not be written. The block is intact, so it
// must not be quarantined.
var errMetaNotWritten = errors.New("write rebuilt meta.json")

// checkBlock returns an error if Prometheus cannot open the block in blockDir. If deep is set, it
// also verifies the whole content. If only meta.json is missing or corrupt, checkBlock rebuilds it
// from the index and the chunks.
func checkBlock(ctx context.Context, blockDir string, id ulid.ULID, deep bool, log *slog.Logger) (err error) {
	defer fsutil.RecoverFault(&err)()

	name := filepath.Join(blockDir, block.MetaName)
	metaErr := fsutil.ReadJSON(name, &tsdb.BlockMeta{})
	if !errors.Is(metaErr, fs.ErrNotExist) && !errors.Is(metaErr, fsutil.ErrCorrupt) {
		metaErr = nil // The file is valid, or OpenBlock will report the I/O error below.
	}

	if deep || metaErr != nil {
		faults, sum, err := blockcheck.CollectFaults(ctx, blockcheck.InDirectory(blockDir), id, 2)
		switch {
		case err != nil:
			return err
		case metaErr != nil && len(faults) == 1 && faults[0].File == block.MetaName && sum.Samples() > 0:
			log.Warn("block's meta.json is unusable, rebuilding it from the block's index and chunks",
				"dir", blockDir, "err", metaErr)
			if err := fsutil.WriteJSON(name, newBlockMeta(id, sum)); err != nil {
				return fmt.Errorf("%w: %w", errMetaNotWritten, err)
			}
		case len(faults) > 0:
			return errors.New(faults[0].String())
		}
	}

	b, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), blockDir, nil, nil)
	if err != nil {
		return err
	}
	meta := b.Meta()
	if err := b.Close(); err != nil {
		return err
	}

	if meta.ULID != id {
		return fmt.Errorf("the block's %s contains the ID of another block, %s", block.MetaName, meta.ULID)
	}
	if meta.MinTime >= meta.MaxTime {
		return fmt.Errorf("%s has an invalid time range: maxTime %d must be greater than minTime %d",
			block.MetaName, meta.MaxTime, meta.MinTime)
	}
	return nil
}

// newBlockMeta builds the meta.json of a block from a summary of its content.
func newBlockMeta(id ulid.ULID, sum *blockcheck.Summary) *tsdb.BlockMeta {
	meta := &tsdb.BlockMeta{
		ULID: id, MinTime: sum.MinTime, MaxTime: sum.MaxTime + 1, Version: 1,
		Stats: tsdb.BlockStats{
			NumSeries: sum.Series, NumChunks: sum.Chunks, NumSamples: sum.Samples(),
			NumFloatSamples: sum.FloatSamples, NumHistogramSamples: sum.HistogramSamples,
		},
		Compaction: tsdb.BlockMetaCompaction{Level: 1, Sources: []ulid.ULID{id}},
	}
	// It is unknown whether the block came from out-of-order samples, and marking it is the safe
	// choice. A wrong mark only makes the replay restore some samples that the block also has. A
	// missing mark would make the replay skip all WAL samples before the end of the block.
	meta.Compaction.SetOutOfOrder()
	return meta
}

// readBlockRange returns the time range of a possibly corrupt block. It uses the range in meta.json
// if that file is valid. Otherwise it rounds the time of the oldest readable sample down to a
// multiple of blockRange, and returns one blockRange starting there. If no sample is readable, the
// range spans all int64 values.
func readBlockRange(ctx context.Context, blockDir string, id ulid.ULID, blockRange int64) (mint, maxt int64) {
	var meta tsdb.BlockMeta
	if fsutil.ReadJSON(filepath.Join(blockDir, block.MetaName), &meta) == nil && meta.MinTime < meta.MaxTime {
		return meta.MinTime, meta.MaxTime
	}

	_, sum, err := blockcheck.CollectFaults(ctx, blockcheck.InDirectory(blockDir), id, 0)
	if err != nil || sum.Samples() == 0 {
		return math.MinInt64, math.MaxInt64
	}
	mint = sum.MinTime - (sum.MinTime%blockRange+blockRange)%blockRange // The remainder of a negative time is negative.
	return mint, mint + blockRange
}
