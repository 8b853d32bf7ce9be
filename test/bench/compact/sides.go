package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/blockgen"
)

const (
	sideDuramen    = "duramen"
	sidePrometheus = "prometheus"

	// sideVariable names the environment variable that makes the process a worker for one
	// compactor. dirVariable names the variable that holds the benchmark's data directory.
	sideVariable = "DURAMEN_BENCH_COMPACT"
	dirVariable  = "DURAMEN_BENCH_COMPACT_DIR"

	bucketDir     = "bucket"
	scratchDir    = "scratch"
	prometheusDir = "prometheus"
)

// runStats holds the output and the resource usage of one compaction run. The worker process
// reports the exported fields as JSON, and the parent process measures the rest.
type runStats struct {
	Block           string
	Copied, Encoded uint64
	Index           int64
	// Memory is the peak resident set size in bytes. The worker reports it, because the kernel's
	// rusage for a child includes the memory that the parent had at the time of the fork.
	Memory int64

	cpu, wall time.Duration
	disk      int64
}

// outputDir returns the directory to which the given compactor writes its blocks.
func outputDir(dir, side string) string {
	if side == sideDuramen {
		return filepath.Join(dir, bucketDir, tenantID)
	}
	return filepath.Join(dir, prometheusDir)
}

// measure runs one compactor in a child process and returns its resource usage.
func measure(ctx context.Context, side, dir string) (f runStats, err error) {
	self, err := os.Executable()
	if err != nil {
		return f, err
	}
	cmd := exec.CommandContext(ctx, self)
	cmd.Env = append(os.Environ(), sideVariable+"="+side, dirVariable+"="+dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return f, err
	}

	began := time.Now()
	if err := cmd.Start(); err != nil {
		return f, err
	}
	peak, stopped := make(chan int64, 1), make(chan struct{})
	watched := filepath.Join(dir, map[string]string{sideDuramen: scratchDir, sidePrometheus: prometheusDir}[side])
	go func() { peak <- watchDiskUsage(watched, stopped) }()
	decodeErr := json.NewDecoder(bufio.NewReader(out)).Decode(&f)
	err = errors.Join(decodeErr, cmd.Wait())
	f.wall = time.Since(began)
	close(stopped)
	f.disk = <-peak
	if err != nil {
		return f, err
	}

	usage, ok := cmd.ProcessState.SysUsage().(*syscall.Rusage)
	if !ok {
		return f, errors.New("process resource usage is not available on this system")
	}
	f.cpu = time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	return f, nil
}

// watchDiskUsage polls the size of dir until stopped is closed, and returns the peak size in bytes.
func watchDiskUsage(dir string, stopped <-chan struct{}) (peak int64) {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-stopped:
			return peak
		case <-tick.C:
			peak = max(peak, dirSize(dir))
		}
	}
}

func dirSize(dir string) (bytes int64) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil //nolint:nilerr // Files may be removed during the walk.
		}
		if info, err := e.Info(); err == nil {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}

// runWorker is the main function of a child process. It runs one compactor and writes its runStats
// to standard output as JSON.
func runWorker(ctx context.Context, side string) error {
	dir := os.Getenv(dirVariable)
	var f runStats
	var err error
	if side == sideDuramen {
		f, err = compactWithDuramen(ctx, dir)
	} else {
		f, err = compactWithPrometheus(ctx, dir)
	}
	if err != nil {
		return err
	}

	used, err := procstat.Read(os.Getpid())
	if err != nil {
		return err
	}
	f.Memory = used.Peak
	return json.NewEncoder(os.Stdout).Encode(f)
}

// inputs returns the metadata and the directories of the level 1 blocks, which are the inputs of
// the compaction.
func inputs(dir string) (metas []*block.Meta, dirs []string, err error) {
	all, err := filepath.Glob(filepath.Join(dir, bucketDir, tenantID, "*", block.MetaName))
	if err != nil {
		return nil, nil, err
	}
	slices.Sort(all)
	for _, name := range all {
		m, err := block.ReadMeta(filepath.Dir(name))
		if err != nil {
			return nil, nil, err
		}
		if m.Compaction.Level == 1 {
			metas, dirs = append(metas, m), append(dirs, filepath.Dir(name))
		}
	}
	return metas, dirs, nil
}

func compactWithDuramen(ctx context.Context, dir string) (f runStats, err error) {
	metas, _, err := inputs(dir)
	if err != nil {
		return f, err
	}
	bkt, err := bucket.NewFilesystem(filepath.Join(dir, bucketDir))
	if err != nil {
		return f, err
	}

	job := merge.Job{ULID: blockgen.ULID(start, uint64(time.Now().UnixNano())), Writer: "compactor/bench", Level: 3}
	for _, m := range metas {
		job.Inputs = append(job.Inputs, m.ManifestBlock(0))
	}
	r, err := merge.Run(ctx, merge.Config{Scratch: filepath.Join(dir, scratchDir)}, bkt, tenantID, job, nil)
	if err != nil {
		return f, err
	}
	return runStats{
		Block: r.Block.ULID.String(), Copied: r.ChunksCopied, Encoded: r.ChunksEncoded, Index: r.Block.IndexBytes,
	}, nil
}

func compactWithPrometheus(ctx context.Context, dir string) (f runStats, err error) {
	_, dirs, err := inputs(dir)
	if err != nil {
		return f, err
	}
	out := filepath.Join(dir, prometheusDir)
	if err := os.MkdirAll(out, 0o750); err != nil {
		return f, err
	}

	log := slog.New(slog.DiscardHandler)
	c, err := tsdb.NewLeveledCompactor(ctx, nil, log, []int64{blockRangeMS, 12 * blockRangeMS}, nil, nil)
	if err != nil {
		return f, err
	}
	ids, err := c.Compact(out, dirs, nil)
	if err != nil || len(ids) != 1 {
		return f, errors.Join(err, fmt.Errorf("compaction wrote %d blocks, want 1", len(ids)))
	}
	info, err := os.Stat(filepath.Join(out, ids[0].String(), block.IndexName))
	if err != nil {
		return f, err
	}
	return runStats{Block: ids[0].String(), Index: info.Size()}, nil
}

// digest reads a block with the Prometheus block reader. It returns the number of samples and a
// hash of all labels, timestamps and values.
func digest(dir string) (samples int, sum uint64, err error) {
	b, err := tsdb.OpenBlock(slog.New(slog.DiscardHandler), dir, nil, nil)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	q, err := tsdb.NewBlockQuerier(b, math.MinInt64, math.MaxInt64)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, q.Close()) }()

	hash, buf := xxhash.New(), []byte(nil)
	all := q.Select(context.Background(), true, nil, labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+"))
	for all.Next() {
		_, _ = hash.WriteString(all.At().Labels().String())
		it := all.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			t, v := it.At()
			buf = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(buf[:0], uint64(t)),
				math.Float64bits(v))
			_, _ = hash.Write(buf)
			samples++
		}
		if err := it.Err(); err != nil {
			return 0, 0, err
		}
	}
	return samples, hash.Sum64(), all.Err()
}
