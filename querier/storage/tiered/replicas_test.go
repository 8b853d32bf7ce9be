package tiered

import (
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/querytest"
)

const (
	second = int64(1000)
	minute = 60 * second
)

// replicaStart is the start of the imported blocks, which is also the start of a rollup week.
var replicaStart = (defaultCut/(7*rollup.Day) - 1) * 7 * rollup.Day

// replicaFixture reads real blocks. Its times are relative to replicaStart.
type replicaFixture struct {
	t        *testing.T
	bucket   bucket.Bucket
	manifest manifest.Manifest
	recent   querytest.TSDBRecent
}

func newReplicaFixture(t *testing.T) *replicaFixture {
	bkt, err := bucket.NewFilesystem(t.TempDir())
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, bkt.Close()) })
	return &replicaFixture{t, bkt, manifest.Manifest{Version: 1}, querytest.TSDBRecent{DB: querytest.OpenDB(t)}}
}

// scrapes returns the times in [from, to) at intervals of 15 seconds.
func scrapes(from, to int64) (times []int64) {
	for at := from; at < to; at += 15 * second {
		times = append(times, at)
	}
	return times
}

// addBlock adds a block with the series "m". Each sample has its own chunk, so that no chunk reveals
// samples outside the range of a query.
func (f *replicaFixture) addBlock(times []int64, external ...string) {
	series := blockgen.Series{Labels: labels.FromStrings(labels.MetricName, "m")}
	for _, at := range times {
		at += replicaStart
		chunk := chunkenc.NewXORChunk()
		app, err := chunk.Appender()
		require.NoError(f.t, err)
		app.Append(0, at, 1)
		series.Chunks = append(series.Chunks,
			blockgen.Chunk{MinTime: at, MaxTime: at, Encoding: chunkenc.EncXOR, Data: chunk.Bytes(), Samples: 1})
	}
	b, err := blockgen.Build(blockgen.Options{
		ULID: querytest.BlockID(uint64(len(f.manifest.Blocks) + 1)), SeriesIndex: true,
		MinTime: replicaStart + times[0], MaxTime: replicaStart + times[len(times)-1] + 1,
	}, []blockgen.Series{series})
	require.NoError(f.t, err)
	require.NoError(f.t, b.Put(f.t.Context(), f.bucket, tenantID))
	b.Entry.Labels = labels.FromStrings(external...).Map()
	f.manifest.Blocks = append(f.manifest.Blocks, b.Entry)
	slices.SortStableFunc(f.manifest.Blocks, func(a, b manifest.Block) int { return int(a.MinTime - b.MinTime) })
}

// querier returns a cacheable querier for a tenant with the default limits and the given flags.
func (f *replicaFixture) querier(mint, maxt int64, flags ...string) *Querier {
	var values tenant.Values
	set := flag.NewFlagSet("", flag.ContinueOnError)
	values.RegisterFlags(set)
	require.NoError(f.t, set.Parse(flags))
	limits := tenant.StaticLimits(values)

	source, err := reader.NewBucketSource(reader.Config{}, f.bucket, nil, nil,
		memory.NewPool(memory.PoolConfig{Bytes: 64 << 20}, nil), limits, nopLog, nil)
	require.NoError(f.t, err)
	s := newStorage(f.t, &f.recent, reader.New(source), querytest.FixedManifest{Manifest: &f.manifest})
	s.limits = limits
	q := s.NewQuerier(replicaStart+mint, replicaStart+maxt, unlimited{}, true)
	f.t.Cleanup(func() { require.NoError(f.t, q.Close()) })
	return q
}

// read returns the sample times of each series.
func (f *replicaFixture) read(q *Querier, hints *storage.SelectHints, more ...*labels.Matcher) (
	map[string][]int64, error,
) {
	found := map[string][]int64{}
	set := q.Select(tenantContext(f.t, tenantID), true, hints, append(more, matchAll)...)
	for set.Next() {
		name, it := set.At().Labels().DropReserved(isMetricName).String(), set.At().Iterator(nil)
		found[name] = nil
		for it.Next() != chunkenc.ValNone {
			found[name] = append(found[name], it.AtT()-replicaStart)
		}
		require.NoError(f.t, it.Err())
	}
	return found, set.Err()
}

func isMetricName(name string) bool { return name == labels.MetricName }

const (
	replicaFlag = "-limits.ha-replica-label=replica"
	euSeries    = `{cluster="eu"}`
)

// newPair returns two replicas. Replica a has a gap of 20 minutes. want holds the deduplicated times.
func newPair(t *testing.T) (f *replicaFixture, want []int64) {
	f = newReplicaFixture(t)
	f.addBlock(scrapes(0, 20*minute), "cluster", "eu", "replica", "a")
	f.addBlock(scrapes(40*minute, hour), "cluster", "eu", "replica", "a")
	f.addBlock(scrapes(2*second, hour), "cluster", "eu", "replica", "b")
	return f, slices.Concat(scrapes(0, 20*minute), scrapes(20*minute+2*second, 40*minute), scrapes(40*minute, hour))
}

func TestUndeclaredReplicasFailQueries(t *testing.T) {
	f, _ := newPair(t)
	f.addBlock(scrapes(0, hour), "cluster", "us", "replica", "c")
	_, err := f.read(f.querier(0, hour), nil)
	require.ErrorContains(t, err, `external label "replica"`)
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))

	for _, c := range []struct {
		name    string
		q       *Querier
		hints   *storage.SelectHints
		matcher *labels.Matcher
		want    int
	}{
		{"declared as a source", f.querier(0, hour, "-limits.block-source-labels=replica"), nil, matchAll, 3},
		{"one replica", f.querier(0, hour), nil, labels.MustNewMatcher(labels.MatchNotEqual, "replica", "a"), 2},
		{"no overlap", f.querier(25*minute, 30*minute), nil, matchAll, 2},
		{"series list", f.querier(0, hour), &storage.SelectHints{End: math.MaxInt64, Func: "series"}, matchAll, 3},
	} {
		got, err := f.read(c.q, c.hints, c.matcher)
		require.NoError(t, err, c.name)
		require.Len(t, got, c.want, c.name)
	}
}

func TestReplicasAreDeduplicatedInAnyRange(t *testing.T) {
	f, want := newPair(t)
	for _, setting := range []string{replicaFlag, "-limits.block-replica-labels=other,replica"} {
		got, err := f.read(f.querier(0, hour, setting), nil)
		require.NoError(t, err)
		require.Equal(t, map[string][]int64{euSeries: want}, got)
	}

	var pieces []int64
	for from := int64(0); from < hour; from += 61 * second {
		got, err := f.read(f.querier(from, from+61*second-1, replicaFlag), nil)
		require.NoError(t, err)
		pieces = append(pieces, got[euSeries]...)
	}
	require.Equal(t, want, pieces)

	var shards []int64
	for shard := range uint64(16) {
		hints := &storage.SelectHints{End: math.MaxInt64, ShardIndex: shard, ShardCount: 16}
		got, err := f.read(f.querier(0, hour, replicaFlag), hints)
		require.NoError(t, err)
		shards = append(shards, got[euSeries]...)
	}
	require.Equal(t, want, shards)

	names, _, err := f.querier(0, hour, replicaFlag).LabelNames(tenantContext(t, tenantID), nil)
	require.NoError(t, err)
	require.Equal(t, []string{labels.MetricName, "cluster"}, names)
}

// While clients write to both systems, Duramen has the samples of its own leader.
func TestReplicasOnlyFillGapsOfOwnSamples(t *testing.T) {
	f := newReplicaFixture(t)
	f.addBlock(scrapes(0, hour), "cluster", "eu", "replica", "a")
	f.addBlock(scrapes(20*minute+second, 40*minute), "cluster", "eu")
	app := f.recent.DB.Appender(t.Context())
	for _, at := range scrapes(40*minute+second, hour) {
		_, err := app.Append(0, labels.FromStrings(labels.MetricName, "m", "cluster", "eu"), replicaStart+at, 1)
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())

	got, err := f.read(f.querier(0, hour, replicaFlag), nil)
	require.NoError(t, err)
	require.Equal(t, slices.Concat(scrapes(0, 20*minute), scrapes(20*minute+second, hour)), got[euSeries])
}

func TestDeletionsMatchTheStoredLabelsOfReplicas(t *testing.T) {
	for selector, want := range map[string][]int64{`m{replica="a"}`: scrapes(2*second, hour), "m": nil} {
		f, _ := newPair(t)
		f.manifest.Deletions = []manifest.Deletion{
			{ID: 1, Selectors: []string{selector}, MaxTime: math.MaxInt64, CreatedAt: now.UnixMilli()},
		}
		got, err := f.read(f.querier(0, hour, replicaFlag), nil)
		require.NoError(t, err)
		require.Equal(t, want, got[euSeries], selector)
	}
}

func TestReplicasAreNotReadFromRollups(t *testing.T) {
	f, _ := newPair(t)
	r := manifest.Rollup{
		ULID: querytest.BlockID(9), MinTime: replicaStart, MaxTime: replicaStart + 7*rollup.Day, Interval: hour,
	}
	for _, b := range f.manifest.Blocks {
		r.Blocks = append(r.Blocks, b.ULID)
	}
	f.manifest.Rollups = []manifest.Rollup{r} // Its objects do not exist.
	q := f.querier(0, 7*rollup.Day-1, replicaFlag, "-limits.rollup-interval=1h")
	got, err := f.read(q, &storage.SelectHints{End: replicaStart + 7*rollup.Day - 1, Func: "series"})
	require.NoError(t, err)
	require.Equal(t, map[string][]int64{euSeries: nil}, got)
}

func TestFingerprintCoversTheInputsOfDeduplication(t *testing.T) {
	f, _ := newPair(t)
	seen := map[string]bool{}
	check := func(flags ...string) {
		q := f.querier(30*minute, hour, flags...)
		_, err := q.Plan(tenantContext(t, tenantID), &Attempt{})
		require.NoError(t, err)
		content := fmt.Sprint(q.Content())
		require.False(t, seen[content], strings.Join(flags, " "))
		seen[content] = true
	}
	check("-limits.block-source-labels=replica")
	check(replicaFlag)
	check(replicaFlag, "-limits.block-replica-labels=cluster")
	f.addBlock([]int64{29 * minute}, "cluster", "eu")
	check(replicaFlag)
}
