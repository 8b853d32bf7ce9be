package bucket

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"time"
)

// CheckInterval is the time between health checks of a working bucket. Each check is a billed request.
// The interval leaves enough time for an alert to fire within 10 minutes of a fault.
const CheckInterval = 4 * time.Minute

// WriteCheck tests whether a bucket accepts writes. Blocks are uploaded only every two hours, so
// without the check a read-only or full bucket would go unnoticed for that long.
// It is not safe for concurrent use.
type WriteCheck struct {
	bucket Bucket
	key    string // constant, so that failing deletes leave at most one object behind
	passed time.Time
	// deleteOnly is true if the put left too little time for the delete. A slow bucket is still writable.
	deleteOnly bool
}

// NewWriteCheck returns a WriteCheck, which periodically tests whether the bucket b accepts writes.
// The first test is due only after CheckInterval, because Probe has already tested the bucket at
// startup.
func NewWriteCheck(b Bucket) *WriteCheck {
	return &WriteCheck{bucket: b, key: probePrefix + rand.Text(), passed: time.Now()}
}

// Run checks that the bucket is writable by writing and deleting a small object. It does nothing if
// the last successful check was less than CheckInterval ago.
func (c *WriteCheck) Run(ctx context.Context) error {
	if time.Since(c.passed) < CheckInterval {
		return nil
	}
	if !c.deleteOnly {
		const content = "health check\n"
		began := time.Now()
		if err := c.bucket.Put(ctx, c.key, strings.NewReader(content), int64(len(content))); err != nil {
			return fmt.Errorf("failed to write a test object to %s: %w", c.bucket.Name(), err)
		}
		if c.deleteOnly = time.Since(began) >= slowRequest; c.deleteOnly {
			return nil
		}
	}
	if err := c.bucket.Delete(ctx, c.key); err != nil {
		return fmt.Errorf("failed to delete a test object from %s: %w", c.bucket.Name(), err)
	}
	c.passed, c.deleteOnly = time.Now(), false
	return nil
}
