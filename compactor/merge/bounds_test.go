package merge

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
)

// TestSymbolsAreBounded checks that a job whose symbols exceed the memory limit fails before it
// uploads anything.
func TestSymbolsAreBounded(t *testing.T) {
	w := randomFixture(t, rand.New(rand.NewPCG(1, 6)))
	bkt := w.put(t)
	j := w.job(1)
	cfg := Config{Scratch: t.TempDir(), MaxSymbolBytes: 3 * symbolBytes}
	_, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
	var large *TooLarge
	require.ErrorAs(t, err, &large)
	require.Equal(t, cfg.MaxSymbolBytes, large.Max)
	require.Greater(t, large.Bytes, large.Max)
	require.NoError(t, bkt.List(t.Context(), block.Prefix(tenantID, j.ULID), true, func(o bucket.Object) error {
		t.Errorf("%s was written", o.Key)
		return nil
	}))
	cfg.MaxSymbolBytes = 1 << 20
	_, err = Run(t.Context(), cfg, bkt, tenantID, j, nil)
	require.NoError(t, err)
}

// TestInspectionCountsAsProgress checks that the full check of a corrupt input reports progress.
// The check can take longer than the stall timeout.
func TestInspectionCountsAsProgress(t *testing.T) {
	w := randomFixture(t, rand.New(rand.NewPCG(1, 6)))
	bkt := w.put(t)
	j := w.job(1)
	key := block.Key(tenantID, j.Inputs[0].ULID, block.IndexName)
	body, err := bkt.Get(t.Context(), key)
	require.NoError(t, err)
	data, err := io.ReadAll(body)
	require.NoError(t, err)
	data[20] ^= 1
	require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
	var p Progress
	_, err = Run(t.Context(), Config{Scratch: t.TempDir()}, bkt, tenantID, j, &p)
	var corrupt *CorruptInput
	require.ErrorAs(t, err, &corrupt)
	require.Equal(t, j.Inputs[0].ULID, corrupt.ULID)
	require.GreaterOrEqual(t, p.Snapshot().BytesVerified, int64(len(data)/2))
}

func TestLimitsFitIntoMemoryOfJob(t *testing.T) {
	for bytes := int64(1 << 20); bytes < 1<<40; bytes *= 3 {
		c := Config{}.WithMemory(bytes)
		require.Positive(t, min(c.SegmentBytes, c.ReadBytes, c.MaxSymbolBytes), "0 would select the default")
		require.LessOrEqual(t, 2*c.SegmentBytes+c.ReadBytes+c.MaxSymbolBytes, bytes)
	}
}
