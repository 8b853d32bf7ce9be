package bucket

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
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
	// The tenant's manifest is then copied only if the destination has the block, or acceptIncomplete is set.
	errIncomplete contentError = "block is incomplete in the source"
	// errDiffers means that an object has different contents in the source and the destination, so
	// one of the two is corrupt. The user must check both blocks, delete the corrupt object and
	// copy again.
	errDiffers contentError = "source and destination differ"
	// errCorruptManifest means that a manifest version is corrupt and must be restored or deleted.
	// If it is the latest version, no data of the tenant is copied.
	errCorruptManifest contentError = "corrupt manifest"
	// errUnreadable means that a block or another object fails its verification.
	errUnreadable contentError = "corrupt data"
)

// isFatal reports whether err must stop the whole copy, in contrast to a contentError.
func isFatal(err error) bool { return err != nil && !errors.As(err, new(contentError)) }

// markUnreadable wraps err in errUnreadable if err concerns the content of one object.
func markUnreadable(err error) error {
	if errkind.Of(err) == errkind.Corrupt || errors.Is(err, bucket.ErrUnconfirmed) {
		return fmt.Errorf("%w: %w", errUnreadable, err)
	}
	return err
}

// errSourceChanged means that a block was removed from the source bucket's list of blocks while the
// block was being copied. Copying then restarts for that tenant.
var errSourceChanged = errors.New("the tenant's blocks in the source bucket changed during the copy")

// Values of the -verify flag. Object sizes are compared in every mode.
const (
	verifySent   = "sent"   // read back the copied objects (default)
	verifySizes  = "sizes"  // read nothing back
	verifyAll    = "all"    // also compare existing destination objects with the source
	verifyBlocks = "blocks" // also decode each block in the destination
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

	otherObjects int   // number of rule sets and mirrored objects
	healed       int64 // number of corrupt blocks in the destination that were replaced

	divergence  []string // result of describeDivergence
	keptIndexes []string // IDs of the blocks whose series index is intact only in the destination
	healedRules bool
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

	record record // of the tenant that is being copied
	healed atomic.Int64

	mu          sync.Mutex
	keptIndexes []string // guarded by mu
}

func newCopier(src, dst bucket.Bucket, o options) *copier {
	o.parallel = max(1, o.parallel)
	if o.onPlan == nil {
		o.onPlan = func(plan) {}
	}
	if o.onBytes == nil {
		o.onBytes = func(int64) {}
	}
	return &copier{src: src, dst: dst, srcManifests: newOwner(src), dstManifests: newOwner(dst), o: o}
}

func newOwner(b bucket.Bucket) *manifest.Owner {
	return manifest.NewOwner(b, time.Now, slog.New(slog.DiscardHandler), nil)
}

// maxRestarts limits the attempts to copy a tenant whose source keeps changing. Restarts are rare,
// because a block stays in the bucket for hours after its removal from the manifest.
const maxRestarts = 3

// copyTenant copies all data of a tenant to the destination bucket. The destination is
// consistent at all times. After an error or a crash, another call resumes the copy and skips existing
// objects.
//
// A problem with the stored data is reported as a contentError. If several blocks are incomplete or
// differ between the buckets, their errors are joined. Any other error means that a bucket
// operation failed or ctx is done.
func (c *copier) copyTenant(ctx context.Context, tenantID string) (p plan, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("copy tenant %s: %w", tenantID, err)
		}
	}()
	if err := c.loadRecord(ctx, tenantID); err != nil {
		return p, err
	}
	for range maxRestarts {
		if p, err = c.copyOnce(ctx, tenantID); !errors.Is(err, errSourceChanged) {
			break
		}
	}
	p.healed = c.healed.Swap(0)
	p.keptIndexes, c.keptIndexes = slices.Compact(slices.Sorted(slices.Values(c.keptIndexes))), nil

	for _, step := range []func(context.Context, string, *plan) error{c.copyRules, c.mirror} {
		if isFatal(err) || errors.Is(err, errDiverged) || errors.Is(err, errRulesDiverged) {
			break
		}
		stepErr := step(ctx, tenantID, &p)
		if isFatal(stepErr) {
			return p, stepErr
		}
		err = errors.Join(err, stepErr)
	}
	return p, err
}

// copyOnce makes one attempt to copy a tenant's blocks and its manifest to the destination bucket.
func (c *copier) copyOnce(ctx context.Context, tenantID string) (p plan, err error) {
	from, to, err := c.loadManifests(ctx, tenantID, &p)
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
		_, listed := to.Find(b.ULID)
		jobs = append(jobs, job{tenant: tenantID, id: b.ULID, src: src[b.ULID], dst: dst[b.ULID], listed: listed})
	}
	for _, b := range from.Removed {
		if b.KeepUntil > 0 {
			jobs = append(jobs,
				job{tenant: tenantID, id: b.ULID, src: src[b.ULID], dst: dst[b.ULID], quarantined: true})
		}
	}
	for _, j := range jobs {
		for name, size := range j.src {
			if have, ok := j.dst[name]; ok && have == size {
				p.existingObjects++
				p.existingBytes += size
			} else {
				p.objects++
				p.bytes += size
			}
		}
		delete(src, j.id)
	}
	p.blocks, p.unlisted = len(from.Blocks), len(src)

	if c.o.onPlan(p); c.o.dryRun || p.from == 0 {
		return p, nil
	}
	complete, problems := c.copyBlocks(ctx, jobs)
	if !complete {
		return p, problems
	}
	if err := c.clearDeletionMarks(ctx, tenantID, jobs); err != nil {
		return p, err
	}
	if err := c.copyManifests(ctx, from, to); err != nil {
		return p, err
	}
	return p, problems
}

// job is one block to copy. It records the block's objects in both buckets at the time the copy was
// planned.
type job struct {
	tenant   string
	id       ulid.ULID
	src, dst map[string]int64 // object sizes by file name

	listed      bool // The manifest of the destination lists the block.
	quarantined bool // The block is known to be corrupt, but an operator may still restore it.
	overwrite   bool // The block is corrupt in the destination and intact in the source.
}

// unverified reports whether an interrupted copy may have left a faulty version of a file in the destination.
// Each file is verified before meta.json is written, and meta.json is verified before the manifest is written.
func (j *job) unverified(name string) bool {
	_, hasMeta := j.dst[block.MetaName]
	return !j.listed && (!hasMeta || name == block.MetaName && !j.quarantined)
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
// copy. complete is true if the destination has all files that the manifest needs.
func (c *copier) copyBlocks(ctx context.Context, jobs []job) (complete bool, _ error) {
	complete = true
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
			if isFatal(err) {
				return err
			}
			usable := j.quarantined || block.Verify(ctx, c.dst, j.tenant, j.id) == nil
			mu.Lock()
			defer mu.Unlock()
			problems = append(problems, err)
			complete = complete && usable
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return false, err
	}
	return complete, errors.Join(problems...)
}

// accepts reports whether err is nil or is an error that the options allow the copier to ignore.
func (c *copier) accepts(err error) bool {
	return err == nil || errors.Is(err, errIncomplete) && c.o.acceptIncomplete
}

// copyBlock copies and verifies one block.
func (c *copier) copyBlock(ctx context.Context, j job) error {
	if j.quarantined {
		return c.copyFiles(ctx, j)
	}
	incomplete := c.checkSource(ctx, j)
	if !c.accepts(incomplete) {
		return incomplete
	}
	j.listed = j.listed || incomplete != nil // A damaged source must not overwrite any file.
	err := c.copyFiles(ctx, j)
	if c.o.verify == verifyBlocks && incomplete == nil && (err == nil || errors.Is(err, errDiffers)) {
		return c.verifyBlock(ctx, j, err)
	}
	return err
}

// copyFiles copies all objects of a block, meta.json last.
func (c *copier) copyFiles(ctx context.Context, j job) error {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(j.src)),
		func(name string) bool { return name == block.MetaName })
	if _, ok := j.src[block.MetaName]; ok {
		names = append(names, block.MetaName)
	}
	for _, name := range names {
		err := c.copyObject(ctx, j, name)
		if j.quarantined && (errors.Is(err, errDiffers) || errors.Is(err, bucket.ErrChecksum)) {
			continue // The corruption is known, and the destination may have the intact file.
		}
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
		if !c.o.comparesExisting() && name != block.MetaName && !j.unverified(name) {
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
		if c.o.comparesExisting() {
			c.o.onBytes(size)
		}
		if bytes.Equal(srcDigest, dstDigest) {
			return nil
		}
	}

	if ok && name == block.SeriesIndexName {
		return c.replaceSeriesIndex(ctx, j)
	}
	// A mismatch in a verified object means corruption, and the corrupt object may be the one in the source.
	if ok && !j.unverified(name) && !j.overwrite {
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
	h, sum, crc := sha256.New(), md5.New(), crc32.NewIEEE()
	err = c.dst.Put(ctx, key, io.TeeReader(body, io.MultiWriter(h, sum, crc, byteCounter(c.o.onBytes))), size)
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
	if err != nil {
		return fromDestination(err)
	}
	err = c.confirmSource(ctx, key, bucket.Read{Length: size, CRC: crc.Sum32()}, sum.Sum(nil))
	if errors.Is(err, bucket.ErrUnconfirmed) {
		return cmp.Or(fromDestination(c.dst.Delete(ctx, key)), err)
	}
	return err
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
