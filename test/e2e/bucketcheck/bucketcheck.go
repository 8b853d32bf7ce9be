// Package bucketcheck verifies a tenant's objects in the bucket after all uploads have finished,
// for end-to-end tests. Check verifies that the manifest versions are consecutive and lose no
// block, and that every block in the newest version is complete. It also reports unlisted blocks.
// The package repairs nothing and does not read samples.
package bucketcheck

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// Report summarizes the bucket contents of a tenant. None of its fields indicates a fault.
type Report struct {
	// Versions is the number of manifest versions in the bucket. Blocks are the blocks that the
	// newest version lists.
	Versions int
	Blocks   []manifest.Block
	// Unlisted are the blocks, complete or partial, that the newest manifest version does not list.
	// A process leaves such a block behind if it is killed after the upload but before the manifest
	// update, and then loses its local copy.
	Unlisted []ulid.ULID
}

// Check verifies the manifests and blocks of a tenant, and returns the first fault as an error. The
// tenant must not have been compacted, because Check requires each manifest version to keep all
// earlier blocks.
func Check(ctx context.Context, b bucket.Bucket, tenantID string) (Report, error) {
	c := checker{b: b, tenantID: tenantID, blockIDs: map[ulid.ULID]bool{}}
	if err := b.List(ctx, tenantID+"/", true, func(o bucket.Object) error { return c.visit(ctx, o) }); err != nil {
		return Report{}, err
	}

	r := Report{Versions: len(c.versions)}
	for i := 1; i < len(c.versions); i++ {
		if err := checkSuccessor(c.versions[i-1], c.versions[i]); err != nil {
			return r, err
		}
	}

	if len(c.versions) > 0 {
		r.Blocks = c.versions[len(c.versions)-1].Blocks
	}
	for _, listed := range r.Blocks {
		if err := block.Verify(ctx, b, tenantID, listed.ULID); err != nil {
			return r, err
		}
		delete(c.blockIDs, listed.ULID)
	}

	for id := range c.blockIDs {
		r.Unlisted = append(r.Unlisted, id)
	}
	return r, nil
}

// checker collects the manifest versions and block IDs of a tenant from a bucket listing.
type checker struct {
	b        bucket.Bucket
	tenantID string
	versions []*manifest.Manifest // in ascending order
	blockIDs map[ulid.ULID]bool
}

// visit records one listed object. It returns an error if the object is unexpected or is an invalid
// manifest.
func (c *checker) visit(ctx context.Context, o bucket.Object) error {
	topLevel, _, _ := strings.Cut(strings.TrimPrefix(o.Key, c.tenantID+"/"), "/")
	if id, err := ulid.ParseStrict(topLevel); err == nil {
		c.blockIDs[id] = true
		return nil
	}
	if topLevel == "bucket-index.json.gz" || topLevel == "markers" {
		return nil // These objects exist for Cortex and Mimir readers.
	}
	if !strings.HasPrefix(o.Key, manifest.Prefix(c.tenantID)) {
		return fmt.Errorf("unexpected object %s in the bucket", o.Key)
	}

	body, err := c.b.Get(ctx, o.Key)
	if err != nil {
		return err
	}
	defer body.Close()
	data, err := io.ReadAll(body)
	if err != nil {
		return err
	}

	m, err := manifest.Decode(data)
	if err != nil {
		return fmt.Errorf("%s: %w", o.Key, err)
	}
	if manifest.Key(c.tenantID, m.Version) != o.Key {
		return fmt.Errorf("object %s contains manifest version %d of tenant %s", o.Key, m.Version, m.Tenant)
	}
	c.versions = append(c.versions, m)
	return nil
}

// checkSuccessor verifies that next directly follows before and keeps all of its blocks. The new
// version must also add a block, or the size of a series index that was built later.
func checkSuccessor(before, next *manifest.Manifest) error {
	if next.Version != before.Version+1 {
		return fmt.Errorf("manifest version %d follows version %d", next.Version, before.Version)
	}

	added := len(next.Blocks) > len(before.Blocks)
	for _, b := range before.Blocks {
		kept, ok := next.Find(b.ULID)
		if !ok {
			return fmt.Errorf("manifest version %d lost block %s", next.Version, b.ULID)
		}
		if kept.AddedVersion != b.AddedVersion || kept.MinTime != b.MinTime || kept.MaxTime != b.MaxTime {
			return fmt.Errorf("manifest version %d changes the entry of block %s", next.Version, b.ULID)
		}
		added = added || b.SeriesIndexBytes == 0 && kept.SeriesIndexBytes > 0
	}

	if !added {
		return fmt.Errorf("manifest version %d adds no block", next.Version)
	}
	return nil
}
