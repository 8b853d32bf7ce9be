package split

import (
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/procstat"
)

// BenchmarkSelectAllShards measures the CPU time that a TSDB head needs to list all shards of 200,000 series.
// Each shard visits all matching postings, so the cost grows with the number of shards.
func BenchmarkSelectAllShards(b *testing.B) {
	const series = 200_000
	opts := tsdb.DefaultOptions()
	opts.EnableSharding, opts.WALSegmentSize = true, -1
	db, err := tsdb.Open(b.TempDir(), promslog.NewNopLogger(), nil, opts, nil)
	require.NoError(b, err)
	defer db.Close()
	app := db.Appender(b.Context())
	for i := range series {
		lset := labels.FromStrings("__name__", "x", "le", strconv.Itoa(i%10), "pod", strconv.Itoa(i/10))
		_, err := app.Append(0, lset, 1, 1)
		require.NoError(b, err)
	}
	require.NoError(b, app.Commit())
	q, err := db.ChunkQuerier(0, 1)
	require.NoError(b, err)
	defer q.Close()

	for _, shards := range []uint64{0, 4, 16, 64} {
		b.Run(fmt.Sprint("shards=", shards), func(b *testing.B) {
			before, err := procstat.Read(os.Getpid())
			require.NoError(b, err)
			for b.Loop() {
				for shard := range max(shards, 1) {
					hints := &storage.SelectHints{End: 1, ShardIndex: shard, ShardCount: shards, DisableTrimming: true}
					set := q.Select(b.Context(), true, hints, labels.MustNewMatcher(labels.MatchEqual, "__name__", "x"))
					for set.Next() {
						set.At().Iterator(nil).Next()
					}
					require.NoError(b, set.Err())
				}
			}
			after, err := procstat.Read(os.Getpid())
			require.NoError(b, err)
			b.ReportMetric(float64(after.CPU-before.CPU)/float64(b.N*series), "cpu-ns/series")
		})
	}
}
