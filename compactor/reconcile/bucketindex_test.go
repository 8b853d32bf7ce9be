package reconcile

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

const indexKey = testTenant + "/bucket-index.json.gz"

// readIndex returns the decompressed bucket index of the test tenant.
func readIndex(t *testing.T, bkt bucket.Bucket) string {
	t.Helper()
	z, err := gzip.NewReader(bytes.NewReader([]byte(mustGet(t, bkt, indexKey))))
	require.NoError(t, err)
	data, err := io.ReadAll(z)
	require.NoError(t, err)
	return string(data)
}

func indexed(t *testing.T, bkt bucket.Bucket) []ulid.ULID {
	t.Helper()
	var x bucketIndex
	require.NoError(t, json.Unmarshal([]byte(readIndex(t, bkt)), &x))
	var out []ulid.ULID
	for _, b := range x.Blocks {
		out = append(out, b.ID)
	}
	return out
}

// TestBucketIndexFormat checks the JSON that Cortex and Mimir expect.
func TestBucketIndexFormat(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1})
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	f.add(spec{n: 2})
	f.scan()
	require.JSONEq(t, `{
		"version": 1,
		"blocks": [
			{"block_id": "`+id(1).String()+`", "min_time": 7200000, "max_time": 14400000, "uploaded_at": 8640000},
			{"block_id": "`+id(2).String()+`", "min_time": 14400000, "max_time": 21600000, "uploaded_at": 8640000}
		],
		"block_deletion_marks": [{"block_id": "`+id(0).String()+`", "deletion_time": 8640000}],
		"updated_at": 8640000
	}`, readIndex(t, f.bkt))
}

func TestBucketIndexIsWrittenWhenDue(t *testing.T) {
	f := newFixture(t)
	written := func() int { return int(testutil.ToFloat64(f.r.metrics.peerFiles)) }
	f.scan()
	require.Zero(t, written(), "a bucket without tenants")
	f.add(spec{n: 0})
	f.scan()
	f.scan()
	require.Equal(t, 1, written())
	f.add(spec{n: 1})
	f.scan()
	require.Equal(t, 2, written())
	f.advance(indexRefresh)
	f.scan()
	require.Equal(t, 3, written(), "an old index must be refreshed")
	require.Contains(t, readIndex(t, f.bkt), `"updated_at":8641200`)

	f.r.cfg.BucketIndex = false
	f.advance(indexRefresh)
	f.scan()
	require.Equal(t, 3, written())
}

// TestManifestChangesUpdateBucketIndex checks that local manifest changes reach the bucket index
// without a scan.
func TestManifestChangesUpdateBucketIndex(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.r.cfg.ReconcileInterval = 24 * time.Hour
		s := f.r.Service()
		require.NoError(t, s.Start(t.Context()))
		time.Sleep(time.Minute) // Wait for the first scan.
		f.add(spec{n: 0}, spec{n: 1})
		synctest.Wait()
		require.Empty(t, listKeys(t, f.bkt, indexKey), "the write must be delayed to batch changes")
		time.Sleep(publishDelay)
		synctest.Wait()
		require.Equal(t, ids(0, 1), indexed(t, f.bkt))
		require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.peerFiles))

		f.bkt.SetPlan(faultbucket.On("Put", faultbucket.Before))
		f.addWithoutUpload(2)
		time.Sleep(publishDelay)
		synctest.Wait()
		f.bkt.SetPlan(nil)
		require.Equal(t, ids(0, 1), indexed(t, f.bkt))
		require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.peerFailures))
		time.Sleep(publishRetry)
		synctest.Wait()
		require.Equal(t, ids(0, 1, 2), indexed(t, f.bkt), "the failed write must be retried")
		require.NoError(t, s.Stop())
	})
}
