package backfill

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
)

const (
	// hashesFolder holds the result of hashData for each uploaded block. Unlike meta.json, the hash precedes an
	// interrupted upload, and outlives the compaction of its block.
	hashesFolder = "/duramen/uploaded/"
	maxHashBytes = 1 << 10
)

var errOtherContent = errors.New("the tenant already has a block with this ULID but different content; " +
	"add -as-new to upload this block too")

// derivesULIDs reports whether the command chooses the ULIDs itself, so that different blocks cannot share one.
func (u *uploader) derivesULIDs() bool { return u.asNew || u.downsampled }

// contentHash is an object in hashesFolder.
type contentHash struct {
	key  string
	data []byte
}

func (u *uploader) hashOf(l localBlock) (contentHash, error) {
	sum, err := hashData(l.dir)
	return contentHash{
		key:  u.server.Tenant + hashesFolder + l.ULID.String() + ".json",
		data: fmt.Appendf(nil, `{"sha256":"%x"}`, sum),
	}, err
}

// compare returns errOtherContent if the bucket has another hash, and bucket.ErrNotFound if it has none.
func (h contentHash) compare(ctx context.Context, bkt bucket.Bucket) error {
	stored, err := bucket.ReadConfirmed(ctx, bkt, h.key, maxHashBytes)
	if err == nil && !bytes.Equal(stored, h.data) {
		return errOtherContent
	}
	return err
}

// compareCompacted returns errOtherContent if l differs from the compacted block with its ULID. It returns a
// warning if that block has no hash.
func (u *uploader) compareCompacted(ctx context.Context, l localBlock) (warnings []string, _ error) {
	if u.derivesULIDs() {
		return nil, nil
	}
	h, err := u.hashOf(l)
	if err == nil {
		err = h.compare(ctx, u)
	}
	if errors.Is(err, bucket.ErrNotFound) {
		return []string{"its content could not be compared; if this copy may have other samples, add -as-new"}, nil
	}
	return nil, err
}

// claimULID returns errOtherContent if l differs from an earlier upload with its ULID, which may be incomplete.
// Otherwise it stores the hash of l, unless the upload may still find that the bucket has another block.
func (u *uploader) claimULID(ctx context.Context, l localBlock, listed bool) error {
	if u.derivesULIDs() {
		return nil
	}
	h, err := u.hashOf(l)
	if err != nil {
		return err
	}
	if err := h.compare(ctx, u); !errors.Is(err, bucket.ErrNotFound) {
		return err
	}
	if matches, err := u.compareFiles(ctx, l, listed); err != nil || !matches || u.dryRun {
		return err
	}
	if err := u.PutIfAbsent(ctx, h.key, h.data); !errors.Is(err, bucket.ErrExists) {
		return err
	}
	return h.compare(ctx, u)
}

// compareFiles compares the files of l with the objects of equal size in the bucket, which an upload would skip.
// It returns false if an object has another size, or if a listed block lacks an object.
func (u *uploader) compareFiles(ctx context.Context, l localBlock, listed bool) (matches bool, _ error) {
	matches = true
	for name, next := block.IndexName, 1; ; name, next = block.SegmentName(next), next+1 {
		path, key := filepath.Join(l.dir, name), block.Key(u.server.Tenant, l.ULID, name)
		file, err := os.Stat(path)
		if errors.Is(err, os.ErrNotExist) {
			return matches, nil
		}
		if err != nil {
			return false, err
		}
		object, err := u.Stat(ctx, key)
		if errors.Is(err, bucket.ErrNotFound) || err == nil && object.Size != file.Size() {
			matches = matches && err != nil && !listed
			continue
		}
		if err != nil {
			return false, err
		}

		local, localErr := hashAndClose(os.Open(path))
		remote, remoteErr := hashAndClose(u.Get(ctx, key))
		if err := errors.Join(localErr, remoteErr); err != nil {
			return false, err
		}
		if local != remote {
			return false, errOtherContent
		}
	}
}

// hashAndClose takes the results of opening a file or an object, and returns a hash of its content.
func hashAndClose(r io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	h := sha256.New()
	_, err = io.Copy(h, r)
	return string(h.Sum(nil)), errors.Join(err, r.Close())
}
