package reconcile

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// indexName is the object name of the bucket index, from which Cortex and Mimir read a tenant's
	// block list.
	indexName = "bucket-index.json.gz"

	// indexRefresh is the maximum age of an active tenant's bucket index. By default, Cortex and
	// Mimir reject an index that is older than one hour.
	indexRefresh = 20 * time.Minute

	// idleAfter is the time without new blocks after which a tenant's bucket index is refreshed at
	// Config.IdleBucketIndexInterval.
	idleAfter = 24 * time.Hour

	// publishDelay is how long manifest changes are collected before the bucket index is written.
	// publishRetry is the delay after a failed write.
	publishDelay = 15 * time.Second
	publishRetry = time.Minute
)

// bucketIndex is the JSON format of the Cortex and Mimir bucket index. Block time ranges are in
// milliseconds since the Unix epoch, and all other times are in seconds. The optional number of
// chunk segments is omitted, because readers list the segments when they open a block.
type bucketIndex struct {
	Version       int          `json:"version"`
	Blocks        []indexBlock `json:"blocks"`
	DeletionMarks []indexMark  `json:"block_deletion_marks"`
	UpdatedAt     int64        `json:"updated_at"`
}

type indexBlock struct {
	ID         ulid.ULID `json:"block_id"`
	MinTime    int64     `json:"min_time"`
	MaxTime    int64     `json:"max_time"`
	UploadedAt int64     `json:"uploaded_at"`
}

type indexMark struct {
	ID           ulid.ULID `json:"block_id"`
	DeletionTime int64     `json:"deletion_time"`
}

// makeIndex converts a tenant's manifest to the bucket index format of Cortex and Mimir. It omits
// blocks that are past retention, because those systems do not know the retention period configured in
// Duramen.
func makeIndex(m *manifest.Manifest, now time.Time) *bucketIndex {
	x := &bucketIndex{Version: 1, Blocks: []indexBlock{}, DeletionMarks: []indexMark{}, UpdatedAt: now.Unix()}
	for i := range m.Blocks {
		if b := &m.Blocks[i]; b.ExpiredFor == 0 {
			x.Blocks = append(x.Blocks, indexBlock{b.ULID, b.MinTime, b.MaxTime, b.AddedAt / 1000})
		}
	}
	for _, r := range m.Removed {
		x.DeletionMarks = append(x.DeletionMarks, indexMark{r.ULID, r.RemovedAt / 1000})
	}
	return x
}

func (x *bucketIndex) encode() ([]byte, error) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	err := errors.Join(json.NewEncoder(z).Encode(x), z.Close())
	return packed.Bytes(), err
}

// scheduleIndexWrite queues an update of the tenant's Cortex-style bucket index. It is called after
// this process has changed the tenant's manifest, and does not block.
func (r *Reconciler) scheduleIndexWrite(tenantID string, _ uint64) {
	r.mu.Lock()
	r.changed[tenantID] = struct{}{}
	r.mu.Unlock()
	select {
	case r.wakeup <- struct{}{}:
	default:
	}
}

// publishLoop writes the bucket index (a Cortex-style summary of a tenant's blocks) for each tenant
// that scheduleIndexWrite has queued. It runs until ctx is done.
func (r *Reconciler) publishLoop(ctx context.Context) error {
	pause := publishDelay
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.wakeup:
		}
		if err := service.Wait(ctx, pause); err != nil {
			return err
		}

		r.mu.Lock()
		changed := r.changed
		r.changed = map[string]struct{}{}
		r.mu.Unlock()

		pause = publishDelay
		for id := range changed {
			if err := r.publish(ctx, id); err != nil && ctx.Err() == nil {
				pause = publishRetry
				r.scheduleIndexWrite(id, 0)
				r.log.Warn("failed to write bucket index", "tenant", id, "err", err)
			}
		}
	}
}

// publish rewrites a tenant's bucket index (the block list that Cortex and Mimir read) if the index
// is out of date. It first reloads Duramen's own list of the tenant's blocks.
func (r *Reconciler) publish(ctx context.Context, tenantID string) error {
	t := r.state(tenantID)
	t.mu.Lock()
	defer t.mu.Unlock()
	m, err := r.owner.Refresh(ctx, tenantID)
	if err != nil {
		return err
	}
	return r.writeIndex(ctx, t, m)
}

// writeIndex writes the tenant's bucket index, the file from which Cortex and Mimir discover
// blocks. It skips the write if the existing index is recent and the tenant's list of blocks m has
// not changed since. The caller must hold t.mu.
func (r *Reconciler) writeIndex(ctx context.Context, t *tenantState, m *manifest.Manifest) error {
	now, refresh := r.now(), indexRefresh
	if now.Sub(time.UnixMilli(m.LastAddedAt())) >= idleAfter {
		refresh = max(indexRefresh, r.cfg.IdleBucketIndexInterval)
	}
	deleted := m.TenantDeletion != nil && len(m.Blocks) == 0 // A deleted tenant keeps only its last manifest version.
	upToDate := t.indexVersion == m.Version && now.Sub(t.indexWritten) < refresh
	if !r.cfg.BucketIndex || m.Version == 0 || deleted || upToDate {
		return nil
	}

	if err := putIndex(ctx, r.bkt, m, now); err != nil {
		if !errors.Is(err, context.Canceled) {
			r.metrics.peerFailures.Inc()
		}
		return err
	}
	t.indexVersion, t.indexWritten = m.Version, now
	r.metrics.peerFiles.Inc()
	return nil
}

func putIndex(ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, now time.Time) error {
	data, err := makeIndex(m, now).encode()
	if err == nil {
		err = errkind.Transient(bkt.Put(ctx, m.Tenant+"/"+indexName, bytes.NewReader(data), int64(len(data))))
	}
	if err != nil {
		return fmt.Errorf("write %s of tenant %s to the bucket: %w", indexName, m.Tenant, err)
	}
	return nil
}

// UpdateBucketIndex rewrites the bucket index of Cortex and Mimir from m, if the tenant has one. It is for tools
// that replace blocks without a server.
func UpdateBucketIndex(ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, now time.Time) error {
	_, err := bkt.Stat(ctx, m.Tenant+"/"+indexName)
	if errors.Is(err, bucket.ErrNotFound) || m.Version == 0 {
		return nil
	}
	if err != nil {
		return errkind.Transient(err)
	}
	return putIndex(ctx, bkt, m, now)
}
