package bucket

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
)

// verifyFlag is the value of -verify. Without a value, the flag selects verifyBlocks.
type verifyFlag string

// String implements flag.Value.
func (v *verifyFlag) String() string { return string(*v) }

// IsBoolFlag makes the value optional.
func (*verifyFlag) IsBoolFlag() bool { return true }

// Set implements flag.Value.
func (v *verifyFlag) Set(s string) error {
	if s == "true" {
		s = verifyBlocks
	}
	*v = verifyFlag(s)
	return nil
}

// comparesExisting reports whether the copy reads the objects that are already in the destination.
func (o *options) comparesExisting() bool { return o.verify == verifyAll || o.verify == verifyBlocks }

// verifyBlock decodes a copied block in the destination. If only the destination is corrupt, verifyBlock copies
// the block again. differs is the errDiffers error of the copy, or nil.
func (c *copier) verifyBlock(ctx context.Context, j job, differs error) error {
	inDestination := checkBlock(ctx, c.dst, j)
	switch {
	case isFatal(inDestination):
		return fromDestination(inDestination)
	case inDestination == nil && differs != nil:
		return fmt.Errorf("%w; the block is intact in the destination", differs)
	case inDestination == nil:
		return nil
	}
	if err := checkBlock(ctx, c.src, j); err != nil {
		return fmt.Errorf("source: %w", c.classifyNotFound(ctx, j, err))
	}

	j.overwrite = true
	if err := c.copyFiles(ctx, j); err != nil {
		return err
	}
	c.healed.Add(1)
	return checkBlock(ctx, c.dst, j)
}

// checkBlock returns errUnreadable if a block is corrupt. It ignores the series index, which can be rebuilt.
func checkBlock(ctx context.Context, bkt bucket.Bucket, j job) (corrupt error) {
	_, err := blockcheck.Check(ctx, blockcheck.InBucket(bkt, j.tenant, j.id), j.id, blockcheck.Options{},
		func(f blockcheck.Fault) {
			if corrupt == nil && f.File != block.SeriesIndexName {
				corrupt = fmt.Errorf("%w: %s", errUnreadable, f)
			}
		})
	return cmp.Or(err, corrupt)
}

// replaceSeriesIndex overwrites a series index that differs from the source, unless only the destination is intact.
// Two valid builds can differ, and the manifest describes the build of the source.
func (c *copier) replaceSeriesIndex(ctx context.Context, j job) error {
	inSource, err := seriesIndexCorrupt(ctx, c.src, j)
	if err != nil {
		return err
	}
	if inSource {
		inDestination, err := seriesIndexCorrupt(ctx, c.dst, j)
		if err != nil {
			return fromDestination(err)
		}
		if !inDestination {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.keptIndexes = append(c.keptIndexes, j.id.String())
			return nil
		}
	}
	return c.send(ctx, block.Key(j.tenant, j.id, block.SeriesIndexName), j.src[block.SeriesIndexName])
}

func seriesIndexCorrupt(ctx context.Context, bkt bucket.Bucket, j job) (corrupt bool, _ error) {
	_, err := blockcheck.Check(ctx, blockcheck.InBucket(bkt, j.tenant, j.id), j.id, blockcheck.Options{},
		func(f blockcheck.Fault) { corrupt = corrupt || f.File == block.SeriesIndexName })
	return corrupt, err
}

// confirmSource checks that the bytes that were sent, given by their checksums, are the object in the source.
func (c *copier) confirmSource(ctx context.Context, key string, sent bucket.Read, sentMD5 []byte) error {
	o, err := c.src.Stat(ctx, key)
	if err != nil || o.MD5 == hex.EncodeToString(sentMD5) {
		return err
	}
	if err = bucket.ConfirmReads(ctx, c.src, o, []bucket.Read{sent}); errors.Is(err, bucket.ErrUnconfirmed) {
		return fmt.Errorf("%w: %w", errIncomplete, err)
	}
	return err
}
