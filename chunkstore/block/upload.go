package block

import (
	"bytes"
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
	"syscall"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Upload copies the local block in dir to the bucket. The directory name must be the block's ULID.
// The "writer" argument is stored as duramen.writer in meta.json. Upload returns the entry to add
// to the tenant's list of blocks, with AddedAt and AddedVersion unset.
//
// Upload verifies the size of each object and writes meta.json last, so a meta.json in the bucket
// means that the block is complete. Objects that are already in the bucket are skipped, and the
// caller should retry after an error.
//
// Upload also builds and uploads the series index (Duramen's additional index file) if the bucket
// lacks it. If the local disk has no room for that, the entry's SeriesIndexBytes is 0 and the file
// is built later on demand.
//
// Upload returns ErrDiffers if the bucket has a different block with the same ULID. A bucket
// failure is an errkind.Unavailable error, and a corrupt local block is an errkind.Corrupt error.
func Upload(ctx context.Context, bkt bucket.Bucket, tenantID, dir, writer string) (manifest.Block, error) {
	return UploadWithOptions(ctx, bkt, tenantID, dir, Options{Writer: writer})
}

// Options configures a block upload.
type Options struct {
	// Writer is stored as duramen.writer.
	Writer string
	// DeletedThrough is stored as duramen.deleted_through.
	DeletedThrough uint64
	// Rename, if not zero, is the ULID of the uploaded block. See Meta.Renamed.
	Rename ulid.ULID
	// Labels are the block's external labels. They apply to every series and are stored in
	// meta.json.
	Labels map[string]string
	// TenantLabel adds the internal label __org_id__, without which Cortex cannot compact the block.
	TenantLabel bool
	// OnSent, if not nil, is called repeatedly with the number of additional chunk and index bytes
	// uploaded.
	OnSent func(n int64)
}

// UploadWithOptions is like Upload but takes Options. It returns ErrDiffers if the block is already
// in the bucket with different external labels.
func UploadWithOptions(
	ctx context.Context, bkt bucket.Bucket, tenantID, dir string, o Options,
) (manifest.Block, error) {
	u, err := newUpload(bkt, tenantID, dir, o)
	if err == nil {
		err = u.run(ctx)
	}
	if err != nil {
		return manifest.Block{}, fmt.Errorf("upload block %s: %w", filepath.Base(dir), err)
	}
	b := u.meta.ManifestBlock(u.metaBytes)
	b.SeriesIndexBytes, b.DirectoryBytes = u.seriesIndex.Bytes, u.seriesIndex.DirectoryBytes
	return b, nil
}

// CheckUpload returns ErrDiffers if UploadWithOptions would find a different meta.json. It writes nothing.
func CheckUpload(ctx context.Context, bkt bucket.Bucket, tenantID, dir string, o Options) error {
	u, err := newUpload(bkt, tenantID, dir, o)
	if err == nil {
		_, _, err = u.existingMeta(ctx)
	}
	if err != nil {
		return fmt.Errorf("check block %s: %w", filepath.Base(dir), err)
	}
	return nil
}

// upload holds the state of one block upload.
type upload struct {
	bkt    bucket.Bucket
	tenant string
	dir    string
	sent   func(n int64) // may be nil
	// createTemp returns an empty file for building the series index. It is createUnlinkedTemp
	// except in tests.
	createTemp func(dir string) (*os.File, error)

	meta        *Meta // meta.json to upload; after run, the version that is in the bucket
	metaBytes   int64
	seriesIndex SeriesIndex // zero if the block has no series index
}

func newUpload(bkt bucket.Bucket, tenantID, dir string, o Options) (*upload, error) {
	if err := tenant.ValidateID(tenantID); err != nil {
		return nil, err
	}
	meta, err := ReadMeta(dir)
	if err != nil {
		return nil, err
	}

	if id, err := ulid.ParseStrict(filepath.Base(dir)); err != nil || id != meta.ULID {
		return nil, errkind.New(errkind.Corrupt, "directory name does not match the ULID %s in meta.json", meta.ULID)
	}
	if meta.Stats.NumTombstones > 0 {
		// Blocks in the bucket have no tombstones file, so the deleted samples would reappear.
		return nil, errkind.New(errkind.Invalid,
			"block has %d tombstones; compact the block to apply them before uploading it", meta.Stats.NumTombstones)
	}

	if meta.Duramen != nil && meta.Duramen.Packed {
		return nil, errkind.New(errkind.Invalid, "block is packed; copy it with duramenctl bucket copy, or run "+
			"duramenctl blocks unpack on its bucket first")
	}

	files, err := localFiles(dir)
	if err != nil {
		return nil, err
	}
	// A shard keeps its shard label, so that it is not taken for a duplicate of the other shards.
	// A hash shard becomes a foreign shard, because the other shards may never be uploaded.
	label := strings.TrimPrefix(meta.shard(), manifest.HashShardPrefix)
	meta.setSections(o.Writer, o.Labels, files)
	if o.TenantLabel {
		meta.Thanos.Labels = map[string]string{tenantLabel: tenantID}
		maps.Copy(meta.Thanos.Labels, o.Labels)
	}
	meta.Duramen.DeletedThrough = o.DeletedThrough
	if !o.Rename.IsZero() {
		meta = meta.Renamed(o.Rename)
	}
	if mimirShardRE.MatchString(label) {
		if err := meta.setShard(label); err != nil {
			return nil, errkind.Wrap(errkind.Corrupt, err)
		}
	}
	if _, complete := meta.Files(); !complete {
		return nil, errkind.New(errkind.Corrupt, "block directory has no index or no chunks")
	}
	return &upload{
		bkt: bkt, tenant: tenantID, dir: dir, sent: o.OnSent, createTemp: createUnlinkedTemp, meta: meta,
	}, nil
}

// localFiles returns the chunk segments and the index of a local block, in upload order. It ignores
// all other files.
func localFiles(dir string) ([]File, error) {
	entries, err := os.ReadDir(filepath.Join(dir, chunksName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	var files []File
	for _, e := range entries {
		name := chunksName + "/" + e.Name()
		n, ok := ParseSegmentName(name)
		if !ok {
			continue
		}
		if n != len(files)+1 {
			return nil, errkind.New(errkind.Corrupt, "chunk file %s is missing", SegmentName(len(files)+1))
		}
		files = append(files, File{Name: name})
	}

	files = append(files, File{Name: IndexName})
	for i := range files {
		info, err := os.Stat(filepath.Join(dir, filepath.FromSlash(files[i].Name)))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, errkind.Wrap(errkind.Corrupt, err)
		}
		if err != nil {
			return nil, err
		}
		if info.Size() == 0 {
			return nil, errkind.New(errkind.Corrupt, "block file %s is empty", files[i].Name)
		}
		files[i].SizeBytes = info.Size()
	}
	return files, nil
}

// run uploads the objects that are missing from the bucket, with meta.json last.
func (u *upload) run(ctx context.Context) error {
	remote, size, err := u.existingMeta(ctx)
	if err != nil {
		return err
	}
	complete := remote != nil // A complete block is only verified, but lost objects are uploaded again.

	// Build the series index first, because doing so detects a corrupt local index. If the block in
	// the bucket is already complete, local corruption does not matter.
	built, err := u.ensureSeriesIndex(ctx)
	if err != nil && !(complete && errkind.Of(err) == errkind.Corrupt) {
		return err
	}
	if built != nil {
		defer func() { _ = built.Close() }() // The file is already unlinked.
	}

	if err := u.sendFiles(ctx); err != nil {
		return err
	}
	if built != nil {
		key, size := Key(u.tenant, u.meta.ULID, SeriesIndexName), u.seriesIndex.Bytes
		if err := Put(ctx, u.bkt, key, io.NewSectionReader(built, 0, size), size); err != nil {
			return err
		}
	}

	if complete {
		u.meta, u.metaBytes = remote, size
		return nil
	}

	data, err := u.meta.Marshal()
	if err != nil {
		return err
	}
	u.metaBytes = int64(len(data))
	return Put(ctx, u.bkt, Key(u.tenant, u.meta.ULID, MetaName), bytes.NewReader(data), u.metaBytes)
}

// existingMeta returns the block's meta.json in the bucket and its size, or nil if the block is incomplete there.
// It returns the errors of compare.
func (u *upload) existingMeta(ctx context.Context) (*Meta, int64, error) {
	remote, size, err := fetchMeta(ctx, u.bkt, u.tenant, u.meta.ULID)
	switch {
	case err == nil:
		return remote, size, u.compare(remote)
	case errors.Is(err, ErrNoMeta) || errkind.Of(err) == errkind.Corrupt: // The upload overwrites a corrupt meta.json.
		return nil, 0, nil
	}
	return nil, 0, err
}

// compare returns ErrDiffers if remote, the meta.json in the bucket, describes a different block
// than the local one.
func (u *upload) compare(remote *Meta) error {
	theirs, _ := remote.Files()
	ours, _ := u.meta.Files()
	if !slices.EqualFunc(theirs, ours, func(a, b File) bool {
		return a.Name == b.Name && a.SizeBytes == b.SizeBytes
	}) ||
		!u.meta.sameContent(remote) {
		return errkind.Wrap(errkind.Corrupt, ErrDiffers)
	}
	// Options.TenantLabel may have changed since an earlier attempt. Thanos is not nil, because the file lists matched.
	if !maps.Equal(u.comparedLabels(remote), u.comparedLabels(u.meta)) {
		return errkind.New(errkind.Invalid,
			"%w: the block in the bucket has external labels %v, which differ from the local block's",
			ErrDiffers, remote.Thanos.Labels)
	}
	return nil
}

// comparedLabels returns the labels of m, without a label that names the upload's own tenant.
func (u *upload) comparedLabels(m *Meta) map[string]string {
	compared := maps.Clone(m.Thanos.Labels)
	if m.TenantLabel() == u.tenant {
		delete(compared, tenantLabel)
	}
	return compared
}

// sendFiles uploads each file that is missing from the bucket or has the wrong size there. Blocks
// are immutable and puts are atomic, so an object with the right size was written completely by an
// earlier attempt.
func (u *upload) sendFiles(ctx context.Context) error {
	files, _ := u.meta.Files()
	for _, f := range files {
		key := Key(u.tenant, u.meta.ULID, f.Name)
		err := verifySize(ctx, u.bkt, key, f.SizeBytes)
		if errors.Is(err, ErrIncomplete) {
			err = u.send(ctx, key, f)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (u *upload) send(ctx context.Context, key string, f File) error {
	local, err := os.Open(filepath.Join(u.dir, filepath.FromSlash(f.Name)))
	if err != nil {
		return err
	}
	var body io.Reader = local
	if u.sent != nil {
		body = &CountingReader{local, u.sent}
	}
	return errors.Join(Put(ctx, u.bkt, key, body, f.SizeBytes), local.Close())
}

// CountingReader is an io.Reader that calls Count with the number of bytes returned by each Read.
type CountingReader struct {
	Reader io.Reader
	Count  func(n int64)
}

// Read implements io.Reader.
func (c *CountingReader) Read(p []byte) (int, error) {
	n, err := c.Reader.Read(p)
	c.Count(int64(n))
	return n, err
}

// ensureSeriesIndex builds the block's series index (duramen.idx) from its TSDB index, unless the
// bucket already has a valid one. It returns a file that the caller must upload and close, or nil
// if there is nothing to upload. It returns an error if the TSDB index is corrupt.
func (u *upload) ensureSeriesIndex(ctx context.Context) (_ *os.File, err error) {
	b, segments := u.meta.ManifestBlock(0), u.meta.segments()
	u.seriesIndex, _, err = OpenSeriesIndex(ctx, u.bkt, u.tenant, b, segments)
	if !errors.Is(err, ErrNoSeriesIndex) {
		return nil, err
	}

	file, err := u.createTemp(u.dir)
	if err != nil {
		return nil, nil //nolint:nilerr,nilnil // upload the block without a series index
	}
	u.seriesIndex, err = BuildSeriesIndex(ctx, file, filepath.Join(u.dir, IndexName), b, segments, nil)
	switch {
	case err == nil:
		return file, nil
	case ctx.Err() != nil, errkind.Of(err) == errkind.Corrupt:
		return nil, errors.Join(err, file.Close())
	default: // The disk is probably full. Upload the block without a series index.
		return nil, file.Close()
	}
}

// createUnlinkedTemp returns an empty temporary file that is already unlinked, so that it does not
// outlive the process. The file is created in dir, or in the system's temporary directory if dir is
// not writable.
func createUnlinkedTemp(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, SeriesIndexName+"-*")
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		f, err = os.CreateTemp("", SeriesIndexName+"-*")
	}
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
