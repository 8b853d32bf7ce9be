package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/fsutil"
)

// backdateNode prepares the directory of a single node as if the disk and the tenant had been in use
// for a day. The node then reads recent blocks through its ingester, as it does in production. A new
// node would read all samples from before its start from the bucket. An existing node is not changed.
//
// This does not work for a cluster, which raises its floor when a disk with an existing tenant joins.
func backdateNode(dir string) error {
	dir = filepath.Join(dir, "data", "ingester")
	if fsutil.Exists(dir) {
		return nil
	}
	tenantDir := filepath.Join(dir, tenantID)
	if err := os.MkdirAll(tenantDir, 0o755); err != nil {
		return err
	}

	since := time.Now().Add(-24 * time.Hour)
	if _, err := shipper.OpenLocalBlocks(tenantDir, func() time.Time { return since }, nil, 0); err != nil {
		return err
	}
	// ingester/firstuse.go defines the format of this file.
	return fsutil.WriteJSON(filepath.Join(dir, "born.json"), map[string]int64{"born_ms": since.UnixMilli()})
}

// checkNoBucketReads returns an error if a single node has read series from the bucket. Such reads return the
// same results at a higher cost, so the benchmark would not otherwise notice that backdateNode had no effect.
func (s *server) checkNoBucketReads(ctx context.Context) error {
	if s.kind != "duramen" {
		return nil
	}
	series, err := s.writer.Metric(ctx, "duramen_reader_series_total")
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	if series > 0 {
		return fmt.Errorf("%s read %.0f series from the bucket, but the workload measures reads from "+
			"the ingester; if -dir is from an earlier run, use a new directory", s.name, series)
	}
	return nil
}
