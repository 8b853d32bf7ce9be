package indexbuild

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

// objectSizes holds the sizes in bytes of a block's TSDB index and chunk files in the bucket.
type objectSizes struct {
	index    int64
	segments block.Segments
}

// listObjects lists a block in the bucket and returns its object sizes. The error wraps
// bucket.ErrNotFound if the TSDB index is missing or the chunk file numbers have a gap.
func (m *Ensurer) listObjects(ctx context.Context, key blockKey) (objectSizes, error) {
	var o objectSizes
	prefix := block.Prefix(key.tenant, key.id)
	err := m.bkt.List(ctx, prefix, true, func(obj bucket.Object) error {
		name := strings.TrimPrefix(obj.Key, prefix)
		n, isSegment := block.ParseSegmentName(name)
		switch {
		case isSegment && n != len(o.segments)+1:
			return fmt.Errorf("%w: %s%s", bucket.ErrNotFound, prefix, block.SegmentName(len(o.segments)+1))
		case isSegment:
			o.segments = append(o.segments, obj.Size)
		case name == block.IndexName:
			o.index = obj.Size
		}
		return nil
	})
	if err == nil && o.index == 0 {
		err = fmt.Errorf("%w: %s%s", bucket.ErrNotFound, prefix, block.IndexName)
	}
	return o, errkind.Transient(err)
}

// build creates duramen.idx, the index that queries use to find a block's series, on the local
// disk. It first waits until fewer than maxBuilds builds are running. It skips the build if all
// queries that need the index were canceled during that wait.
func (m *Ensurer) build(
	ctx context.Context, key blockKey, b manifest.Block, o objectSizes, j *job,
) (s block.SeriesIndex, err error) {
	done, err := m.builds.Acquire(ctx, admission.Request{Tenant: key.tenant})
	if err != nil {
		return s, errkind.Wrap(errkind.Canceled, err)
	}
	defer done()

	m.mu.Lock()
	wanted := j.waiters > 0
	if !wanted {
		delete(m.jobs, key) // The next caller starts a new job.
	}
	m.mu.Unlock()
	if !wanted {
		return s, context.Canceled
	}

	begin := m.now()
	if err = errors.Join(m.clearDir(), os.MkdirAll(m.cfg.Dir, 0o750)); err == nil {
		// The series index is much smaller than the TSDB index, so twice the TSDB index size is
		// enough for both.
		err = fsutil.RequireSpace(m.cfg.Dir, 2*o.index, m.cfg.ReserveBytes)
	}
	if err != nil {
		err = errkind.New(errkind.Unavailable,
			"failed to prepare the local directory for building a block's index file (duramen.idx): %w", err)
	}
	if err == nil {
		// Retry once, because the index may have been corrupted in transit.
		if s, err = m.buildOnce(ctx, key, b, o); errkind.Of(err) == errkind.Corrupt {
			s, err = m.buildOnce(ctx, key, b, o)
		}
	}

	switch {
	case errkind.Of(err) == errkind.Corrupt:
		m.metrics.ensured.WithLabelValues("corrupt").Inc()
		// A partially deleted block must not be reported as corrupt. Deletion removes meta.json
		// first.
		if _, statErr := m.bkt.Stat(ctx, block.Key(key.tenant, key.id, block.MetaName)); errors.Is(statErr,
			bucket.ErrNotFound) {
			err = errkind.New(errkind.Unavailable, "%w (%s)", statErr, err.Error())
		}
		return s, err
	case err != nil:
		m.metrics.ensured.WithLabelValues("failed").Inc()
		return s, errkind.Transient(err)
	}

	m.metrics.ensured.WithLabelValues("built").Inc()
	m.log.Info("series index built", "tenant", key.tenant, "block", key.id, "index_bytes", o.index, "bytes", s.Bytes,
		"duration", m.now().Sub(begin))
	return s, nil
}

// buildOnce makes one attempt to build a block's series index, an index file that is laid out for
// object storage. The input is the block's TSDB index, which buildOnce downloads to a temporary
// file.
func (m *Ensurer) buildOnce(
	ctx context.Context, key blockKey, b manifest.Block, o objectSizes,
) (s block.SeriesIndex, err error) {
	out, err := os.Create(m.path(indexKey(key)))
	if err != nil {
		return s, err
	}
	index := out.Name() + ".source"
	defer func() {
		err = errors.Join(err, out.Close(), os.RemoveAll(index))
		if err != nil {
			err = errors.Join(err, os.Remove(out.Name()))
		}
	}()

	if err := m.download(ctx, block.Key(key.tenant, key.id, block.IndexName), o.index, index); err != nil {
		return s, err
	}
	return block.BuildSeriesIndex(ctx, out, index, b, o.segments, blockcheck.InBucket(m.bkt, key.tenant, key.id))
}

// download copies the object with the given key and size to a local file.
func (m *Ensurer) download(ctx context.Context, key string, size int64, name string) error {
	body, err := m.bkt.GetRange(ctx, key, 0, size)
	if err != nil {
		return err
	}
	defer body.Close()

	f, err := os.Create(name)
	if err != nil {
		return err
	}
	n, err := io.Copy(f, body)
	if err == nil && n != size {
		err = fmt.Errorf("incomplete download: received %d of %d bytes of %s", n, size, key)
	}
	return errors.Join(err, f.Close())
}

// path returns the local file path for the series index with the given object key.
func (m *Ensurer) path(key string) string {
	return filepath.Join(m.cfg.Dir, strings.ReplaceAll(key, "/", "~"))
}

// uploadOrKeep uploads a series index from the local disk to the bucket. If the upload fails, the
// series index stays on the local disk, provided that it fits within Config.KeepBytes.
func (m *Ensurer) uploadOrKeep(ctx context.Context, key string, s block.SeriesIndex) error {
	err := m.upload(ctx, key, s)
	if err == nil {
		return m.removeKept(key)
	}

	m.metrics.uploadFailures.Inc()
	m.mu.Lock()
	_, alreadyKept := m.kept[key]
	m.mu.Unlock()
	if alreadyKept {
		return ctx.Err()
	}

	used, ok := m.keep(key, s)
	if !ok {
		m.removeDeleted(ctx)
		used, ok = m.keep(key, s)
	}
	if !ok {
		return errors.Join(errkind.New(errkind.Unavailable,
			"upload of a block's index file failed, and there is no room to keep the file locally (%d of %d "+
				"bytes used): %w", used, m.cfg.KeepBytes, err), os.Remove(m.path(key)))
	}
	m.log.Warn("series index upload failed, keeping the index file on the local disk", "key", key, "err", err)
	return nil
}

// keep reserves local disk space for an index file that was built but could not be uploaded. The
// "ok" result is false if the total would exceed Config.KeepBytes. The "used" result is the number
// of bytes that were already reserved before the call.
func (m *Ensurer) keep(key string, s block.SeriesIndex) (used int64, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, k := range m.kept {
		used += k.Bytes
	}
	if used+s.Bytes > m.cfg.KeepBytes {
		return used, false
	}
	m.kept[key] = s
	m.metrics.kept.Set(float64(used + s.Bytes))
	return used, true
}

// removeDeleted removes the locally stored series index files of blocks that were deleted from the
// bucket. No query will need these files again.
func (m *Ensurer) removeDeleted(ctx context.Context) {
	m.mu.Lock()
	keys := slices.Collect(maps.Keys(m.kept))
	m.mu.Unlock()
	for _, key := range keys {
		tenantID, id, _, _ := block.ParseKey(key)
		_, err := m.bkt.Stat(ctx, block.Key(tenantID, id, block.MetaName))
		if errors.Is(err, bucket.ErrNotFound) {
			err = m.removeKept(key)
		}
		if err != nil { // Stop here, because the remaining keys would wait for the same failing bucket or disk.
			m.log.Warn("removing local series indexes of deleted blocks failed", "key", key, "err", err)
			return
		}
	}
}

// upload copies a block's series index (an additional index designed for object storage) from the
// local disk to the bucket. It then verifies the size of the uploaded object.
func (m *Ensurer) upload(ctx context.Context, key string, s block.SeriesIndex) error {
	f, err := os.Open(m.path(key))
	if err != nil {
		return err
	}
	err = m.bkt.Put(ctx, key, f, s.Bytes)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}

	o, err := m.bkt.Stat(ctx, key)
	if err == nil && o.Size != s.Bytes {
		err = fmt.Errorf("size mismatch in the bucket: object %s has %d bytes after uploading %d bytes",
			key, o.Size, s.Bytes)
	}
	return err
}

// removeKept deletes a block's series index file (duramen.idx) from the local disk, if the file
// exists.
func (m *Ensurer) removeKept(key string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s, ok := m.kept[key]; ok {
		m.metrics.kept.Sub(float64(s.Bytes))
		delete(m.kept, key)
	}
	return os.RemoveAll(m.path(key))
}

// Bucket returns the bucket through which callers must read the index files that Ensure builds. It
// normally reads from object storage. If the upload of a file failed, it serves range reads of that
// file from the local disk.
func (m *Ensurer) Bucket() bucket.Bucket { return overlay{m.bkt, m} }

// overlay is a bucket that serves GetRange from the local disk for series indexes that are not
// uploaded yet.
type overlay struct {
	bucket.Bucket

	m *Ensurer
}

func (o overlay) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	o.m.mu.Lock()
	_, kept := o.m.kept[key]
	o.m.mu.Unlock()
	if !kept {
		return o.Bucket.GetRange(ctx, key, off, length)
	}

	f, err := os.Open(o.m.path(key))
	if errors.Is(err, fs.ErrNotExist) { // The series index was uploaded in the meantime.
		return o.Bucket.GetRange(ctx, key, off, length)
	}
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(f, off, length), f}, nil
}
