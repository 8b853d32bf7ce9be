package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

const samplesPerChunk = 120

// backfillYear adds the shop's samples from before the last day to the bucket in dir, as one block per
// week. It then starts the compactor, which builds the rollups.
func (w *scenarioWriter) backfillYear(ctx context.Context, dir string) (err error) {
	bkt, err := bucket.NewFilesystem(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, bkt.Close()) }()

	manifests := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	for from, end := w.scenario.Begin.UnixMilli(), w.firstWrite.UnixMilli(); from < end; {
		to := min(from-from%rollup.Week+rollup.Week, end)
		b, err := w.buildBlock(from, to)
		if err == nil {
			err = b.Put(ctx, bkt, shop.Shop)
		}
		if err != nil {
			return err
		}
		if _, err := manifests.Add(ctx, shop.Shop, b.Entry); err != nil {
			return err
		}
		from = to
	}

	c := client.Duramen(w.url, "")
	defer c.CloseIdle()
	resp, err := c.Post(ctx, "/compactor/run?tenant="+shop.Shop)
	if err == nil && !resp.OK() {
		err = fmt.Errorf("start compaction: status %d: %s", resp.Status, resp.Body)
	}
	return err
}

// buildBlock returns a block with the shop's history in [from, to), in milliseconds.
func (w *scenarioWriter) buildBlock(from, to int64) (*blockgen.Block, error) {
	var all []blockgen.Series
	for lset, samples := range w.scenario.History(time.UnixMilli(from), time.UnixMilli(to), w.firstWrite) {
		series := blockgen.Series{Labels: lset}
		for part := range slices.Chunk(samples, samplesPerChunk) {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			if err != nil {
				return nil, err
			}
			for i := range part {
				app.Append(0, part[i].Timestamp, part[i].Value)
			}
			series.Chunks = append(series.Chunks, blockgen.Chunk{
				MinTime: part[0].Timestamp, MaxTime: part[len(part)-1].Timestamp,
				Encoding: c.Encoding(), Data: c.Bytes(), Samples: len(part),
			})
		}
		all = append(all, series)
	}
	return blockgen.Build(blockgen.Options{
		ULID: blockgen.ULID(to, 1), MinTime: from, MaxTime: to, SeriesIndex: true,
	}, all)
}
