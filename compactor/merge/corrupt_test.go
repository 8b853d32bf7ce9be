package merge

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// TestCorruptByteIsDetectedOrHarmless checks that a flipped bit either produces an error that
// identifies its block or does not affect the output.
func TestCorruptByteIsDetectedOrHarmless(t *testing.T) {
	w := replicas(t)
	want, _ := w.naive(t)
	seed := testseed.New(t)
	corrupt, intact := 0, 0
	for _, b := range w.blocks {
		for _, f := range b.Files {
			for at := range testseed.Every(101, seed, len(f.Data)) {
				bkt, j, cfg := w.put(t), w.job(1), Config{Scratch: t.TempDir()}
				data := bytes.Clone(f.Data)
				data[at] ^= 1 << (at % 8)
				key := block.Key(tenantID, b.Entry.ULID, f.Name)
				require.NoError(t, bkt.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
				r, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
				if err == nil {
					intact++
					require.Equal(t, want, dump(t, bkt, j, r), "%s at %d", f.Name, at)
					continue
				}
				var d *CorruptInput
				require.ErrorAs(t, err, &d, "%s at %d", f.Name, at)
				require.Equal(t, b.Entry.ULID, d.ULID, "%s at %d: %v", f.Name, at, err)
				require.Equal(t, errkind.Corrupt, errkind.Of(err))
				requireNoOutput(t, bkt, j, cfg)
				corrupt++
			}
		}
	}
	require.NotZero(t, corrupt)
	require.NotZero(t, intact, "a merge does not read some bytes, such as postings")
}

// TestMissingObjects checks that the error identifies the required object that is missing.
func TestMissingObjects(t *testing.T) {
	for _, name := range []string{block.IndexName, block.SegmentName(1), block.MetaName} {
		w := replicas(t)
		bkt, j, cfg := w.put(t), w.job(1), Config{Scratch: t.TempDir()}
		id := w.blocks[1].Entry.ULID
		require.NoError(t, bkt.Delete(t.Context(), block.Key(tenantID, id, name)))
		_, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
		var d *CorruptInput
		require.ErrorAs(t, err, &d, name)
		require.Equal(t, id, d.ULID)
		require.Equal(t, name, d.File)
		requireNoOutput(t, bkt, j, cfg)
	}
	w := replicas(t)
	bkt, j, cfg := w.put(t), w.job(1), Config{Scratch: t.TempDir()}
	require.NoError(t, block.Delete(t.Context(), bkt, tenantID, w.blocks[0].Entry.ULID))
	_, err := Run(t.Context(), cfg, bkt, tenantID, j, nil)
	var d *CorruptInput
	require.ErrorAs(t, err, &d)
	require.Equal(t, w.blocks[0].Entry.ULID, d.ULID)
	require.Empty(t, d.File)
}

// TestEachOperationFails injects every kind of fault into the bucket operations. The merge must
// either produce the correct output or fail without a visible block. A transient fault must not be
// reported as a corrupt input.
func TestEachOperationFails(t *testing.T) {
	w := replicas(t)
	want, _ := w.naive(t)
	cfg := Config{Scratch: t.TempDir(), SegmentBytes: 700}
	counted := faultbucket.New(t, w.put(t), nil)
	_, err := Run(t.Context(), cfg, counted, tenantID, w.job(1), nil)
	require.NoError(t, err)
	ops := counted.Ops()
	failed, unconfirmed := 0, 0
	for n := range testseed.Every(5, testseed.New(t), len(ops)) {
		for _, fault := range []faultbucket.Fault{
			faultbucket.Before, faultbucket.After, faultbucket.Truncate, faultbucket.BreakOff, faultbucket.Flip,
			faultbucket.Missing, faultbucket.Stall,
		} {
			inner := w.put(t)
			ctx, cancel := context.WithCancel(t.Context())
			bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
				if op.N != n {
					return faultbucket.None
				}
				if fault == faultbucket.Stall {
					cancel()
				}
				return fault
			}).AllowUnusedPlans()
			j := w.job(1)
			r, err := Run(ctx, cfg, bkt, tenantID, j, nil)
			cancel()
			requireNoScratch(t, cfg)
			if err == nil {
				require.Equal(t, want, dump(t, inner, j, r), "%s of %+v", fault, ops[n])
				continue
			}
			failed++
			var d *CorruptInput
			if errors.As(err, &d) && d.Unconfirmed {
				unconfirmed++
				require.NotEmpty(t, d.ULID)
			}
			var lost *OutputMismatch
			require.NotErrorAs(t, err, &lost, "%s of %+v", fault, ops[n])
			if fault != faultbucket.Missing {
				require.NotEqual(t, errkind.Corrupt, errkind.Of(err), "%s of %+v: %v", fault, ops[n], err)
			}
			if fault == faultbucket.Stall {
				require.ErrorIs(t, err, context.Canceled)
			}
			_, seen := inner.Stat(t.Context(), block.Key(tenantID, j.ULID, block.MetaName))
			if ops[n].Key != block.Key(tenantID, j.ULID, block.MetaName) ||
				ops[n].Method == "Put" && fault == faultbucket.Before {
				require.ErrorIs(t, seen, bucket.ErrNotFound, "%s of %+v", fault, ops[n])
			}
		}
	}
	require.NotZero(t, failed)
	if testseed.Long() { // the short form may miss all reads of inputs
		require.NotZero(t, unconfirmed, "corruption in transit must be reported as unconfirmed")
	}
}

// An output that the bucket has corrupted without changing its size must be retried. It must not be
// reported as a fault of the merge.
func TestOutputCorruptedByBucketIsRetryable(t *testing.T) {
	w := replicas(t)
	inner, j := w.put(t), w.job(1)
	key := block.Key(tenantID, j.ULID, "chunks/000001")
	corrupt := sync.OnceFunc(func() {
		body, err := inner.Get(t.Context(), key)
		require.NoError(t, err)
		data, err := io.ReadAll(body)
		require.NoError(t, errors.Join(err, body.Close()))
		data[len(data)-1] ^= 1
		require.NoError(t, inner.Put(t.Context(), key, bytes.NewReader(data), int64(len(data))))
	})
	bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
		if op.Key != key || op.Method == "Put" {
			return faultbucket.None
		}
		corrupt()
		return faultbucket.Custom
	})

	_, err := Run(t.Context(), Config{Scratch: t.TempDir()}, bkt, tenantID, j, nil)
	require.ErrorContains(t, err, "differs from the uploaded data")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

// TestSalvagedSeriesWithUnknownSymbol checks that a label missing from the salvaged symbols causes
// an error and is not mapped to a different symbol.
func TestSalvagedSeriesWithUnknownSymbol(t *testing.T) {
	for _, value := range []string{"b", "d"} {
		in := &input{salvage: &Salvage{Symbols: []string{"a", "c"}}, table: []uint32{0, 1}}
		in.next = func() (SalvagedSeries, error, bool) {
			return SalvagedSeries{Labels: labels.FromStrings("a", value)}, nil, true
		}
		require.Equal(t, errkind.Unavailable, errkind.Of(in.advance()), value)
	}
}

// Reading the output back cannot detect a sample that the merger has read but never passed on.
func TestUnaccountedInputSampleFailsTheMerge(t *testing.T) {
	w := replicas(t)
	bkt, j, cfg := w.put(t), w.job(1), Config{Scratch: t.TempDir()}
	_, err := attempt(t.Context(), cfg, bkt, j, func(m *merger) { m.result.InputSamples++ })
	var lost *OutputMismatch
	require.ErrorAs(t, err, &lost)
	requireNoOutput(t, bkt, j, cfg)
}

func TestFilesOfAnotherInputAreDetected(t *testing.T) {
	for name, files := range map[string][]string{
		"chunks": {block.SegmentName(1)},
		"all":    {block.SegmentName(1), block.IndexName, block.SeriesIndexName},
	} {
		t.Run(name, func(t *testing.T) {
			w := &fixture{}
			for _, ts := range []int64{1000, 2000} {
				o := blockgen.Options{ULID: blockgen.ULID(ts, 1), MinTime: ts, MaxTime: ts + 100}
				b, err := blockgen.Build(o, []blockgen.Series{{
					Labels: labels.FromStrings(labels.MetricName, "m"),
					Chunks: []blockgen.Chunk{floats(t, []int64{ts}, []float64{1})},
				}})
				require.NoError(t, err)
				b.Entry.Writer = "ingester/x"
				w.blocks = append(w.blocks, b)
			}
			for i, f := range w.blocks[1].Files {
				if slices.Contains(files, f.Name) {
					w.blocks[0].Files[i] = f
				}
			}

			_, err := Run(t.Context(), Config{Scratch: t.TempDir()}, w.put(t), tenantID, w.job(1), nil)
			var d *CorruptInput
			require.ErrorAs(t, err, &d)
			require.Equal(t, w.blocks[0].Entry.ULID, d.ULID)
			require.False(t, d.Unconfirmed)
		})
	}
}
