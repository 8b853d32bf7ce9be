package repair

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/internal/errkind"
)

// ErrNeedsOperator means that a repair was not performed, because it could destroy intact data. The block is
// unchanged.
var ErrNeedsOperator = errkind.New(errkind.Unavailable, "the repair was withheld")

// recorder is a bucket that records the checksum of every range read. The confirmation of a repair therefore
// covers exactly the bytes on which the repair is based.
type recorder struct {
	bucket.Bucket

	mu    sync.Mutex
	reads map[string]map[bucket.Read]struct{} // by key
}

func (r *recorder) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	body, err := r.Bucket.GetRange(ctx, key, off, length)
	if err != nil {
		return nil, err
	}
	return &recordedBody{ReadCloser: body, recorder: r, key: key, read: bucket.Read{Offset: off}}, nil
}

func (r *recorder) add(key string, read bucket.Read) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.reads[key] == nil {
		r.reads[key] = map[bucket.Read]struct{}{}
	}
	r.reads[key][read] = struct{}{}
}

func (r *recorder) readsOf(key string) []bucket.Read {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.reads[key]))
}

type recordedBody struct {
	io.ReadCloser

	recorder *recorder
	key      string
	read     bucket.Read
}

func (b *recordedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.read.Length += int64(n)
	b.read.CRC = crc32.Update(b.read.CRC, crc32.IEEETable, p[:n])
	return n, err
}

func (b *recordedBody) Close() error {
	if b.read.Length > 0 {
		b.recorder.add(b.key, b.read)
	}
	return b.ReadCloser.Close()
}

// approveLoss returns nil if the repair may lose samples. The corruption of the block and of each skipped
// parent must be confirmed, and Request.AllowLoss must agree.
func (j *job) approveLoss(ctx context.Context) error {
	if err := j.confirm(ctx, j.Corrupt.ULID, j.sum.Files); err != nil {
		return err
	}
	for _, id := range j.corruptParents {
		files, err := blockcheck.InBucket(j.bkt, j.Tenant, id).List(ctx)
		if err == nil {
			err = j.confirm(ctx, id, files)
		}
		if err != nil {
			return err
		}
	}
	if j.AllowLoss == nil {
		return nil
	}
	return j.AllowLoss(ctx)
}

// confirm checks that the job has seen the stored state of a block. files is the listing of the block.
func (j *job) confirm(ctx context.Context, id ulid.ULID, files map[string]int64) error {
	names := []string{block.MetaName, block.IndexName, block.SeriesIndexName}
	for n := range lastSegment(files) + 1 { // The listing may lack the last segments.
		names = append(names, block.SegmentName(n+1))
	}
	for _, name := range names {
		if err := j.confirmFile(ctx, id, name, files); err != nil {
			return err
		}
	}
	return nil
}

func (j *job) confirmFile(ctx context.Context, id ulid.ULID, name string, files map[string]int64) error {
	key := block.Key(j.Tenant, id, name)
	size, listed := files[name]
	if !listed {
		return withhold(bucket.ConfirmAbsent(ctx, j.bkt, key))
	}
	o, err := j.bkt.Stat(ctx, key)
	if err != nil {
		return err
	}
	suspect := isData(name) && (id != j.Corrupt.ULID || j.report.hasFaults(name))
	switch {
	case o.Size != size:
		return withhold(fmt.Errorf("%w: %s has %d or %d bytes", bucket.ErrUnconfirmed, key, size, o.Size))
	case j.AcceptLoss:
		o.MD5 = ""
	case o.MD5 == "" && j.RequireChecksum && suspect:
		return fmt.Errorf("%w: the object store has no checksum that confirms the corruption of %s",
			ErrNeedsOperator, key)
	}
	return withhold(bucket.ConfirmReads(ctx, j.bkt.Bucket, o, j.bkt.readsOf(key)))
}

// withhold wraps a failed confirmation in ErrNeedsOperator. It returns other errors unchanged.
func withhold(err error) error {
	if errors.Is(err, bucket.ErrUnconfirmed) {
		return fmt.Errorf("%w: %w", ErrNeedsOperator, err)
	}
	return err
}
