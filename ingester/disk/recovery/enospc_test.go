package recovery_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/test/testseed"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// fullVolumeBatch returns the samples of commit number i. They depend only on i and the state of r.
func fullVolumeBatch(r *rand.Rand, i int) (batch []tsdbtest.Sample) {
	for s := range 20 + r.IntN(60) {
		batch = append(batch,
			tsdbtest.Sample{Series: fmt.Sprintf("series_%d", s), T: tsdbtest.Start + int64(i)*1000, V: r.Float64()})
	}
	return batch
}

// fillVolume appends samples until the volume is full, and returns the number of successful
// commits.
func fillVolume(t *testing.T, dir string, seed uint64) string {
	o := tsdbtest.Open(t, dir)
	r := rand.New(rand.NewPCG(seed, 1))
	for i := 0; ; i++ {
		app := o.DB.Appender(context.Background())
		for _, s := range fullVolumeBatch(r, i) {
			if _, err := app.Append(0, labels.FromStrings(labels.MetricName, s.Series), s.T, s.V); err != nil {
				t.Fatal(err)
			}
		}
		if err := app.Commit(); err != nil {
			require.ErrorIs(t, err, unix.ENOSPC)
			return strconv.Itoa(i)
		}
	}
}

// TestOpenAfterVolumeWasFull fills a volume in the middle of a WAL record, and lets the process
// exit. Open must return an error while the volume is full, because Prometheus panics if it cannot
// write head chunks. After space is freed, all acknowledged samples must be present.
func TestOpenAfterVolumeWasFull(t *testing.T) {
	for seed := range testseed.Each(t, 1) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			root := tsdbtest.SmallVolume(t, 8<<20)
			dir := filepath.Join(root, "tenant")
			ballast := filepath.Join(root, "ballast")
			require.NoError(t, os.WriteFile(ballast, make([]byte, 6<<20+int(seed%16)*1111), 0o666))
			out, err := runDiskChild(t, "fill", dir, strconv.FormatUint(seed, 10))
			require.NoError(t, err, out)
			n, err := strconv.Atoi(out)
			require.NoError(t, err)
			require.Greater(t, n, 50)
			acked, sent := tsdbtest.Ledger{}, tsdbtest.Ledger{}
			r := rand.New(rand.NewPCG(seed, 1))
			for i := range n + 1 {
				for _, s := range fullVolumeBatch(r, i) {
					sent.Add(s.Series, s.T, s.V)
					if i < n {
						acked.Add(s.Series, s.T, s.V)
					}
				}
			}
			out, err = runDiskChild(t, "open", dir)
			require.NoError(t, err, "Open must not crash the process: %s", out)
			require.Contains(t, out, "disk space check before WAL replay failed")

			require.NoError(t, os.Remove(ballast))
			b := tsdbtest.Open(t, dir)
			require.Empty(t, b.Report.LostWAL)
			got := tsdbtest.ReadAll(t, b.DB)
			sent.Missing(t, got)
			require.Zero(t, acked.Missing(t, tsdbtest.Intersect(got, acked)))
			tsdbtest.Fill(t, b.DB, acked, 5, 10_000, 3)
			require.NoError(t, b.DB.Close())
			c := tsdbtest.Open(t, dir)
			require.Zero(t, acked.Missing(t, tsdbtest.Intersect(tsdbtest.ReadAll(t, c.DB), acked)))
			require.NoError(t, c.DB.Close())
		})
	}
}
