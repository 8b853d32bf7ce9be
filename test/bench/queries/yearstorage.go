package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/prometheus/prompb"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

// once returns the value that an earlier run saved in dir. If there is no such value, it empties dir,
// calls create and saves the result. An interrupted step therefore starts again from the beginning.
func once[T any](dir string, create func() (T, error)) (result T, err error) {
	file := filepath.Join(dir, "done.json")
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &result)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return result, err
	}

	fmt.Fprintln(os.Stderr, "creating", dir)
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755)); err != nil {
		return result, err
	}
	if result, err = create(); err != nil {
		return result, fmt.Errorf("create %s: %w", dir, err)
	}
	if data, err = json.Marshal(result); err != nil {
		return result, err
	}
	return result, os.WriteFile(file, data, 0o644)
}

// blocksDir returns the data directory of Prometheus. The buckets hold hard links to its blocks.
func (y *years) blocksDir(d yearData) string {
	return filepath.Join(y.dir, d.name, prometheusServer, "data")
}

// writeBlocks generates one block per day, unless the blocks exist.
func (y *years) writeBlocks(ctx context.Context, d yearData) ([]manifest.Block, error) {
	return once(filepath.Dir(y.blocksDir(d)), func() (entries []manifest.Block, err error) {
		for day, all := range d.days(y.period.Start, y.period.End) {
			series := make([]blockgen.Series, len(all))
			for i, s := range all {
				series[i].Labels = s.labels
				if series[i].Chunks, err = s.encode(); err != nil {
					return nil, err
				}
			}
			end := day + rollup.Day
			b, err := blockgen.Build(blockgen.Options{
				ULID: blockgen.ULID(end, 1), MinTime: day, MaxTime: end, SeriesIndex: true, Level: 3,
			}, series)
			if err == nil {
				_, err = b.WriteDir(y.blocksDir(d))
			}
			if err = errors.Join(err, ctx.Err()); err != nil {
				return nil, err
			}
			entries = append(entries, b.Entry)
		}
		return entries, nil
	})
}

// loadVictoriaMetrics sends the samples to VictoriaMetrics, unless an earlier run has sent them.
func (y *years) loadVictoriaMetrics(ctx context.Context, r *yearRow) error {
	_, err := once(filepath.Join(y.dir, r.data.name, victoriaServer), func() (bool, error) {
		s, err := y.start(ctx, r, victoriaServer)
		if err != nil {
			return false, err
		}
		defer s.stop()

		for _, all := range r.data.days(y.period.Start, y.period.End) {
			for _, series := range all {
				body, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{series.TimeSeries}}).Marshal()
				if err == nil {
					err = s.push(ctx, client.V1, body)
				}
				if err != nil {
					return false, err
				}
			}
		}
		return true, errors.Join(
			s.waitForCompaction(ctx), waitForIdle(ctx, []*server{s}), s.processes[0].Terminate(startTimeout))
	})
	return err
}

// rollupBuild describes the rollups of a bucket and the CPU time that the compactor used for them.
type rollupBuild struct {
	CPU         time.Duration `json:"cpu"`
	Rollups     int           `json:"rollups"`
	Samples     uint64        `json:"samples"`
	RollupBytes int64         `json:"rollup_bytes"`
	// BlockBytes is the size of the summarized blocks. RawDays is the number of other blocks.
	BlockBytes int64 `json:"block_bytes"`
	RawDays    int   `json:"raw_days"`
}

// bucketDir returns the directory of the bucket that Duramen reads for a row.
func (y *years) bucketDir(r *yearRow) string {
	if r.retention {
		return filepath.Join(y.dir, r.data.name, "duramen-retention", "bucket")
	}
	return filepath.Join(y.dir, r.data.name, "duramen", "bucket")
}

// buildBucket fills a new bucket with the blocks, and lets a server build the rollups.
func (y *years) buildBucket(ctx context.Context, r *yearRow, blocks []manifest.Block) (build rollupBuild, err error) {
	// The server starts first, because only an empty bucket gets the newest format level.
	s, err := y.start(ctx, r, rollupServer)
	if err != nil {
		return build, err
	}
	s.stop()

	bkt, err := bucket.NewFilesystem(y.bucketDir(r))
	if err != nil {
		return build, err
	}
	defer func() { err = errors.Join(err, bkt.Close()) }()
	for i := range blocks {
		id := blocks[i].ULID.String()
		err := linkTree(filepath.Join(y.blocksDir(r.data), id), filepath.Join(y.bucketDir(r), tenantID, id))
		if err != nil {
			return build, err
		}
	}
	// The compactor postpones work on blocks that were added recently.
	added := func() time.Time { return time.UnixMilli(y.period.End) }
	manifests := manifest.NewOwner(bkt, added, slog.New(slog.DiscardHandler), nil)
	if _, err := manifests.Swap(ctx, tenantID, manifest.Change{Add: blocks}); err != nil {
		return build, err
	}

	if build.CPU, err = y.runCompactor(ctx, r); err != nil {
		return build, err
	}
	m, err := manifests.Refresh(ctx, tenantID)
	if err != nil {
		return build, err
	}
	build.Rollups, build.RawDays = len(m.Rollups), len(m.Blocks)
	for _, week := range m.Rollups {
		build.Samples += week.Samples
		build.RollupBytes += week.SizeBytes + week.SeriesIndexBytes
		for _, id := range week.Blocks {
			if b, ok := m.Find(id); ok {
				build.BlockBytes += b.SizeBytes + b.SeriesIndexBytes
				build.RawDays--
			}
		}
	}
	if build.Rollups == 0 {
		return build, fmt.Errorf("the compactor built no rollups; see the log in %s", s.dir)
	}
	return build, nil
}

// runCompactor runs all compactor jobs that are due, and returns the CPU time of the server.
func (y *years) runCompactor(ctx context.Context, r *yearRow) (time.Duration, error) {
	s, err := y.start(ctx, r, rollupServer)
	if err != nil {
		return 0, err
	}
	defer s.stop()

	before, err := s.usage()
	if err != nil {
		return 0, err
	}
	a, err := s.writer.Post(ctx, "/compactor/run?wait=true&tenant="+tenantID)
	if err == nil && !a.OK() {
		err = fmt.Errorf("compaction failed with status %d: %s", a.Status, a.Body)
	}
	after, usageErr := s.usage()
	return after.CPU - before.CPU, errors.Join(err, usageErr)
}

// linkTree copies a directory tree by creating hard links to its files.
func linkTree(from, to string) error {
	return fs.WalkDir(os.DirFS(from), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case e.IsDir():
			return os.MkdirAll(filepath.Join(to, name), 0o755)
		}
		return os.Link(filepath.Join(from, name), filepath.Join(to, name))
	})
}
