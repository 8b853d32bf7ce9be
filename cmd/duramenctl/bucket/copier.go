package bucket

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

// contentError is a problem with the data in a bucket, as opposed to a failed request. It prevents
// one tenant from being copied completely.
type contentError string

// Error implements error.
func (e contentError) Error() string { return string(e) }

const (
	// errDiverged means that the destination has manifest versions that did not come from the
	// source, so another process writes to it. The user must stop that writer, and can then copy
	// with replaceDiverged.
	errDiverged contentError = "the destination manifest has diverged from the source"
	// errIncomplete means that objects of a listed block are missing or truncated in the source.
	// The tenant's manifest is then not copied, unless acceptIncomplete is set.
	errIncomplete contentError = "block is incomplete in the source"
	// errDiffers means that an object has different contents in the source and the destination, so
	// one of the two is corrupt. The user must check both blocks, delete the corrupt object and
	// copy again.
	errDiffers contentError = "source and destination differ"
	// errCorruptManifest means that a manifest version is corrupt and must be restored or deleted.
	// If it is the latest version, no data of the tenant is copied.
	errCorruptManifest contentError = "corrupt manifest"
)

// errSourceChanged means that a block was removed from the source bucket's list of blocks while the
// block was being copied. Copying then restarts for that tenant.
var errSourceChanged = errors.New("the tenant's blocks in the source bucket changed during the copy")

// Values of the -verify flag. Object sizes are compared in every mode.
const (
	verifySent  = "sent"  // read back the copied objects (default)
	verifySizes = "sizes" // read nothing back
	verifyAll   = "all"   // also compare existing destination objects with the source
)

// options configures a copier. The zero value copies one block at a time and reads back each copied
// object.
type options struct {
	verify                                    string
	parallel                                  int // number of blocks copied concurrently
	dryRun, replaceDiverged, acceptIncomplete bool

	// onPlan is called before any object is copied. onBytes is called concurrently with the number
	// of bytes copied or compared, and counts retried bytes again. Both may be nil.
	onPlan  func(plan)
	onBytes func(n int64)
}

// plan describes the work needed to copy one tenant.
type plan struct {
	from     uint64 // manifest version to copy, or 0 if the source has no manifest
	blocks   int
	objects  int // number of objects to copy
	bytes    int64
	unlisted int // number of source blocks that are skipped because the manifest does not list them

	existingObjects int // number of objects already in the destination with the correct size
	existingBytes   int64
}

// copier copies the data of tenants from one bucket to another. The copy is consistent even if the
// source receives writes.
//
// The copier first reads the tenant's latest manifest. It then copies these blocks, which are
// immutable, and writes each block's meta.json last. Finally, it writes the manifest. If a block is
// deleted from the source in the meantime, the copier starts over with the tenant's newer manifest.
type copier struct {
	src, dst                   bucket.Bucket
	srcManifests, dstManifests *manifest.Owner
	o                          options
}

func newCopier(src, dst bucket.Bucket, o options) *copier {
	o.parallel = max(1, o.parallel)
	if o.onPlan == nil {
		o.onPlan = func(plan) {}
	}
	if o.onBytes == nil {
		o.onBytes = func(int64) {}
	}
	return &copier{src, dst, newOwner(src), newOwner(dst), o}
}

func newOwner(b bucket.Bucket) *manifest.Owner {
	return manifest.NewOwner(b, time.Now, slog.New(slog.DiscardHandler), nil)
}

// maxRestarts limits the attempts to copy a tenant whose source keeps changing. Restarts are rare,
// because a block stays in the bucket for hours after its removal from the manifest.
const maxRestarts = 3

// copyTenant copies a tenant's blocks, manifest and rules to the destination bucket. The destination is
// consistent at all times. After an error or a crash, another call resumes the copy and skips existing
// objects.
//
// A problem with the stored data is reported as a contentError. If several blocks are incomplete or
// differ between the buckets, their errors are joined. Any other error means that a bucket
// operation failed or ctx is done.
func (c *copier) copyTenant(ctx context.Context, tenantID string) (p plan, err error) {
	for range maxRestarts {
		if p, err = c.copyOnce(ctx, tenantID); !errors.Is(err, errSourceChanged) {
			break
		}
	}
	if err == nil && !c.o.dryRun {
		err = c.copyRules(ctx, tenantID)
	}
	if err != nil {
		return p, fmt.Errorf("copy tenant %s: %w", tenantID, err)
	}
	return p, nil
}

// copyRules copies the tenant's rule groups to the destination bucket, unless that bucket already
// has the same groups. The version number of the stored rules is not copied, because each bucket
// has its own numbering.
func (c *copier) copyRules(ctx context.Context, tenantID string) error {
	rules := func(b bucket.Bucket) *rulestore.Store {
		return rulestore.New(b, tenant.StaticLimits(tenant.Values{}), nil, time.Now, slog.New(slog.DiscardHandler), nil)
	}
	set, err := rules(c.src).Get(ctx, tenantID)
	if err != nil || set.Version == 0 {
		return err
	}
	_, err = rules(c.dst).Update(ctx, tenantID,
		func([]rulestore.Group) ([]rulestore.Group, error) { return set.Groups, nil })
	return err
}

// copyOnce makes one attempt to copy a tenant's blocks and its manifest to the destination bucket.
func (c *copier) copyOnce(ctx context.Context, tenantID string) (p plan, err error) {
	from, to, err := c.loadManifests(ctx, tenantID)
	if from != nil {
		p.from = from.Version
	}
	if err != nil {
		return p, err
	}

	src, err := listBlockObjects(ctx, c.src, tenantID)
	if err != nil {
		return p, err
	}
	dst, err := listBlockObjects(ctx, c.dst, tenantID)
	if err != nil {
		return p, err
	}

	var jobs []job
	for _, b := range from.Blocks {
		j := job{tenant: tenantID, id: b.ULID, src: src[b.ULID], dst: dst[b.ULID]}
		jobs = append(jobs, j)
		for name, size := range j.src {
			if have, ok := j.dst[name]; ok && have == size {
				p.existingObjects++
				p.existingBytes += size
			} else {
				p.objects++
				p.bytes += size
			}
		}
		delete(src, b.ULID)
	}
	p.blocks, p.unlisted = len(jobs), len(src)

	if c.o.onPlan(p); c.o.dryRun || p.from == 0 {
		return p, nil
	}
	if err := c.copyBlocks(ctx, jobs); err != nil {
		return p, err
	}
	return p, c.copyManifests(ctx, from, to)
}

// job is one block to copy. It records the block's objects in both buckets at the time the copy was
// planned.
type job struct {
	tenant   string
	id       ulid.ULID
	src, dst map[string]int64 // object sizes by file name
}

// listBlockObjects returns the sizes of a tenant's block objects, by block ID and file name.
func listBlockObjects(ctx context.Context, bkt bucket.Bucket, tenantID string) (map[ulid.ULID]map[string]int64, error) {
	found := map[ulid.ULID]map[string]int64{}
	err := bkt.List(ctx, tenantID+"/", true, func(o bucket.Object) error {
		if _, id, name, ok := block.ParseKey(o.Key); ok {
			if found[id] == nil {
				found[id] = map[string]int64{}
			}
			found[id][name] = o.Size
		}
		return nil
	})
	return found, err
}

// copyBlocks copies blocks concurrently. If the content of a block is faulty (a contentError), the
// other blocks are still copied and the error is returned at the end. Any other error stops the
// copy.
func (c *copier) copyBlocks(ctx context.Context, jobs []job) error {
	var mu sync.Mutex
	var problems []error
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(c.o.parallel)
	for _, j := range jobs {
		g.Go(func() error {
			err := c.copyBlock(ctx, j)
			if c.accepts(err) {
				return nil
			}
			err = fmt.Errorf("block %s: %w", j.id, err)
			if !errors.As(err, new(contentError)) {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			problems = append(problems, err)
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return errors.Join(problems...)
}

// accepts reports whether err is nil or is an error that the options allow the copier to ignore.
func (c *copier) accepts(err error) bool {
	return err == nil || errors.Is(err, errIncomplete) && c.o.acceptIncomplete
}

// copyBlock copies all objects of a block, meta.json last.
func (c *copier) copyBlock(ctx context.Context, j job) error {
	if err := c.checkSource(ctx, j); !c.accepts(err) {
		return err
	}
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(j.src)),
		func(name string) bool { return name == block.MetaName })
	if _, ok := j.src[block.MetaName]; ok {
		names = append(names, block.MetaName)
	}
	for _, name := range names {
		err := c.copyObject(ctx, j, name)
		if name == block.SeriesIndexName && errors.Is(err, bucket.ErrNotFound) {
			continue // The series index can be rebuilt. If the whole block is gone, copying meta.json fails.
		}
		if err != nil {
			return c.classifyNotFound(ctx, j, err)
		}
	}
	return nil
}

// checkSource checks that every file listed in the block's meta.json exists in the source with the
// recorded size.
func (c *copier) checkSource(ctx context.Context, j job) error {
	m, err := block.FetchMeta(ctx, c.src, j.tenant, j.id)
	if errkind.Of(err) == errkind.Corrupt {
		return fmt.Errorf("%w: %w", errIncomplete, err)
	}
	if err != nil {
		return c.classifyNotFound(ctx, j, err)
	}
	files, _ := m.Files()
	for _, f := range files {
		if size, ok := j.src[f.Name]; !ok || size != f.SizeBytes {
			return c.classifyNotFound(ctx, j,
				fmt.Errorf("%w: source file %s has %d bytes instead of %d (the size in the block's meta.json)",
					bucket.ErrNotFound, f.Name, size, f.SizeBytes))
		}
	}
	return nil
}

// classifyNotFound determines why a file of a block is missing from the source bucket. It returns
// errIncomplete if the tenant's latest manifest still includes the block. Otherwise the block was
// removed during the copy, and it returns errSourceChanged. Errors other than bucket.ErrNotFound are
// returned unchanged.
func (c *copier) classifyNotFound(ctx context.Context, j job, err error) error {
	if !errors.Is(err, bucket.ErrNotFound) {
		return err
	}
	m, refreshErr := c.srcManifests.Refresh(ctx, j.tenant)
	if refreshErr != nil {
		return errors.Join(err, refreshErr)
	}
	if _, listed := m.Find(j.id); listed {
		return fmt.Errorf("%w: %w", errIncomplete, err)
	}
	return fmt.Errorf("%w: %w", errSourceChanged, err)
}

// copyObject copies one file of a block, unless the destination bucket already has an equal file.
// Files are normally compared only by size. Contents are also compared for meta.json, and for all
// files if the user requested full verification.
func (c *copier) copyObject(ctx context.Context, j job, name string) error {
	key, size := block.Key(j.tenant, j.id, name), j.src[name]
	dstSize, ok := j.dst[name]
	if ok && dstSize == size {
		if c.o.verify != verifyAll && name != block.MetaName {
			return nil
		}
		srcDigest, err := digest(ctx, c.src, key, size)
		if err != nil {
			return err
		}
		dstDigest, err := digest(ctx, c.dst, key, size)
		if err != nil {
			return err
		}
		if c.o.verify == verifyAll {
			c.o.onBytes(size)
		}
		if bytes.Equal(srcDigest, dstDigest) {
			return nil
		}
	}

	// Only a series index may be overwritten, because two valid builds of it can differ. Uploads
	// are atomic, so a mismatch in any other object means corruption, and the corrupt object may be
	// the one in the source.
	if ok && name != block.SeriesIndexName {
		return fmt.Errorf("%w: object %s has a different size or content (%d bytes in the destination, %d in "+
			"the source)", errDiffers, key, dstSize, size)
	}
	return c.send(ctx, key, size)
}

const (
	// maxAttempts is the maximum number of attempts to copy an object. The bucket backends already
	// retry failed requests, so these attempts mainly cover interrupted transfers.
	maxAttempts = 4
	// firstBackoff is the delay before the first retry. The delay doubles with each retry.
	firstBackoff = 200 * time.Millisecond
)

// send copies one object and verifies the copy. It retries failures with exponential backoff.
func (c *copier) send(ctx context.Context, key string, size int64) error {
	for n := 0; ; n++ {
		err := c.sendOnce(ctx, key, size)
		if err == nil || ctx.Err() != nil || errors.Is(err, bucket.ErrNotFound) || n+1 == maxAttempts {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(firstBackoff << n):
		}
	}
}

func (c *copier) sendOnce(ctx context.Context, key string, size int64) error {
	body, err := c.src.Get(ctx, key)
	if err != nil {
		return err
	}
	h := sha256.New()
	err = c.dst.Put(ctx, key, io.TeeReader(io.TeeReader(body, h), byteCounter(c.o.onBytes)), size)
	if err := errors.Join(err, body.Close()); err != nil {
		return err
	}

	if c.o.verify == verifySizes {
		o, err := c.dst.Stat(ctx, key)
		if err == nil && o.Size != size {
			err = fmt.Errorf("object %s has %d bytes after uploading %d bytes", key, o.Size, size)
		}
		return fromDestination(err)
	}
	dstDigest, err := digest(ctx, c.dst, key, size)
	if err == nil && !bytes.Equal(dstDigest, h.Sum(nil)) {
		err = fmt.Errorf("object %s has a different checksum after the upload", key)
	}
	return fromDestination(err)
}

// fromDestination labels err as an error of the destination bucket. It deliberately does not wrap
// err, so that callers do not mistake a bucket.ErrNotFound for a missing source object.
func fromDestination(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("destination: %s", err.Error())
}

// byteCounter adapts a function to an io.Writer. Each Write passes the number of bytes to the
// function and discards the data.
type byteCounter func(n int64)

func (c byteCounter) Write(p []byte) (int, error) {
	c(int64(len(p)))
	return len(p), nil
}

// digest returns the SHA-256 hash of an object. It returns an error if the object does not have
// exactly size bytes.
func digest(ctx context.Context, bkt bucket.Bucket, key string, size int64) ([]byte, error) {
	body, err := bkt.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	h := sha256.New()
	n, err := io.Copy(h, body)
	if err == nil && n != size {
		err = fmt.Errorf("incomplete download: received %d of %d bytes of %s", n, size, key)
	}
	return h.Sum(nil), errors.Join(err, body.Close())
}
