package repair

import (
	"context"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/test/faultbucket"
)

// omitting is a bucket whose listings omit a key.
type omitting struct {
	bucket.Bucket
	key string
}

func (b omitting) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	return b.Bucket.List(ctx, prefix, recursive, func(o bucket.Object) error {
		if o.Key == b.key {
			return nil
		}
		return fn(o)
	})
}

// Each fault affects every read of one intact object.
func TestFaultyReadsNeverCauseLoss(t *testing.T) {
	w := newFixture(t, 1)
	for _, name := range []string{block.SegmentName(1), block.MetaName} {
		key := block.Key(tenant, w.block.Entry.ULID, name)
		distorted := func(change func([]byte, int64), noChecksums bool) bucket.Bucket {
			return &faultbucket.Distorted{Bucket: w.bkt, Keys: key, Change: change, NoChecksums: noChecksums}
		}
		for fault, bkt := range map[string]bucket.Bucket{
			"byte of the object":   distorted(faultbucket.FlipInObject(13), false),
			"byte of the response": distorted(faultbucket.FlipInResponse(13), true),
			"last byte":            distorted(func(data []byte, _ int64) { data[len(data)-1] ^= 1 }, true),
			"zeros":                distorted(func(data []byte, _ int64) { clear(data) }, false),
			"not listed":           omitting{w.bkt, key},
		} {
			before := buckettest.Keys(t, w.bkt, "", true)
			_, err := Run(t.Context(), Config{Merge: merge.Config{Scratch: w.dir}}, bkt, w.request())
			require.ErrorIs(t, err, ErrNeedsOperator, "%s: %s", name, fault)
			require.Equal(t, before, buckettest.Keys(t, w.bkt, "", true))
		}
	}
}

func TestOnlyOperatorRepairsWithoutMatchingChecksum(t *testing.T) {
	for _, noChecksums := range []bool{false, true} {
		w := newFixture(t, 1)
		bkt := &faultbucket.Distorted{
			Bucket: w.bkt, Keys: block.Key(tenant, w.block.Entry.ULID, block.SegmentName(1)),
			Change: faultbucket.FlipInObject(13), NoChecksums: noChecksums,
		}
		cfg, r := Config{Merge: merge.Config{Scratch: w.dir}}, w.request()
		r.RequireChecksum = true
		_, err := Run(t.Context(), cfg, bkt, r)
		require.ErrorIs(t, err, ErrNeedsOperator)

		r.AcceptLoss = true
		res, err := Run(t.Context(), cfg, bkt, r)
		require.NoError(t, err)
		require.False(t, res.Report.Lossless)
	}
}

func TestFaultyReadsOfParentNeverCauseLoss(t *testing.T) {
	w := newFixture(t, 1)
	cfg, r := Config{Merge: merge.Config{Scratch: w.dir}}, w.request()
	r.Parents.Inputs = []manifest.Block{w.block.Entry}
	made, err := merge.Run(t.Context(), cfg.Merge, w.bkt, tenant, merge.Job{
		ULID: ulid.Make(), Writer: r.Writer, Inputs: r.Parents.Inputs, Labels: w.block.Entry.Labels,
	}, nil)
	require.NoError(t, err)
	r.Corrupt = made.Block
	require.NoError(t, w.bkt.Delete(t.Context(), block.Key(tenant, made.Block.ULID, block.SegmentName(1))))

	bkt := &faultbucket.Distorted{Bucket: w.bkt, Keys: "/chunks/", Change: faultbucket.FlipInObject(13)}
	_, err = Run(t.Context(), cfg, bkt, r)
	require.ErrorIs(t, err, ErrNeedsOperator)
}
