package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const packFlag = "-limits.pack-blocks-after=1h"

func bucketFlag(dir string) string { return "-bucket.filesystem.directory=" + dir }

func (b *bench) runS3Reads(ctx context.Context) error {
	return b.runOldReads(ctx, inS3, func() ([]string, error) {
		bucket, err := b.newS3Bucket(ctx)
		return bucket.flags(), err
	})
}

// runUncachedS3Reads disables the disk cache, which would otherwise serve the chunks of a repeated query.
func (b *bench) runUncachedS3Reads(ctx context.Context) error {
	return b.runOldReads(ctx, inS3Uncached, func() ([]string, error) {
		bucket, err := b.newS3Bucket(ctx)
		return append(bucket.flags(), "-chunkstore.disk-cache.max-bytes=0"), err
	})
}

func (b *bench) runPackedReads(ctx context.Context) error {
	return b.runOldReads(ctx, inPacked, func() ([]string, error) {
		dir, err := b.tempDir()
		return []string{bucketFlag(dir), packFlag}, err
	})
}

// runOldReads runs the reads of a setting on samples that are 2 days old. newBucket creates an empty
// bucket, and returns the flags of the Duramen server that uses the bucket.
func (b *bench) runOldReads(ctx context.Context, in setting, newBucket func() ([]string, error)) error {
	cases := b.selectReads(readCases(b.inputs), in)
	if len(cases) == 0 {
		return nil
	}
	flags := map[string][]string{}
	for _, column := range b.builds() {
		var err error
		if flags[column], err = newBucket(); err != nil {
			return err
		}
	}
	servers, err := startEach(append(b.builds(), peersOf(cases)...), func(column string) (*server, error) {
		return b.start(ctx, column, flags[column]...)
	})
	if err != nil {
		return err
	}
	endMs := oldEnd()
	if err := loadSeries(ctx, servers, b.inputs.floatSeries(), endMs); err != nil {
		return err
	}

	for i, column := range b.builds() {
		if err := flushHead(ctx, servers[i]); err != nil {
			return err
		}
		if err := compact(ctx, servers[i], in == inPacked); err != nil {
			return err
		}
		if servers[i], err = b.replace(ctx, servers[i], flags[column]...); err != nil {
			return err
		}
	}
	if err := waitUntilIdle(ctx, servers); err != nil {
		return err
	}
	return b.runReads(ctx, servers, cases, endMs)
}

// flushHead makes a Duramen server upload all samples to its bucket.
func flushHead(ctx context.Context, s *server) error {
	return s.call(ctx, request{method: http.MethodPost, path: "/ingester/flush?wait=true"})
}

// compact runs the compactor until the tenant has one block. If packed is true, that block must be
// packed.
func compact(ctx context.Context, s *server, packed bool) error {
	var status struct{ All, Packing struct{ Blocks int } }
	for range 10 {
		err := s.call(ctx, request{method: http.MethodPost, path: "/compactor/run?wait=true&tenant=" + tenantID})
		if err != nil {
			return err
		}
		body, err := s.fetch(ctx, request{path: "/api/v1/blocks"})
		if err != nil {
			return err
		}
		if err := json.Unmarshal(body, &status); err != nil {
			return fmt.Errorf("decode the blocks of %s: %w", s.column, err)
		}
		if status.All.Blocks == 1 && (!packed || status.Packing.Blocks == 1) {
			return nil
		}
		if err := service.Wait(ctx, time.Second); err != nil {
			return err
		}
	}
	return fmt.Errorf("compaction in %s is incomplete: %d blocks, of which %d are packed",
		s.column, status.All.Blocks, status.Packing.Blocks)
}

// replace stops a Duramen server, and starts a successor with an empty data directory. The flags
// must select the same bucket. The stop is clean, so that the successor reports no lost samples.
func (b *bench) replace(ctx context.Context, s *server, flags ...string) (*server, error) {
	if err := s.terminate(); err != nil {
		return nil, err
	}
	return b.start(ctx, s.column, flags...)
}
