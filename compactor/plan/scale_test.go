package plan

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// samplesPerRange is the number of samples of a series in two hours.
const samplesPerRange = 480

// largeTenant runs the planner and a manifest owner for a tenant in three equal zones. Blocks have no data.
type largeTenant struct {
	t      *testing.T
	rng    *rand.Rand
	now    time.Time
	owner  *manifest.Owner
	limits Limits

	seriesPerOrdinal uint64
	origins          map[ulid.ULID]origin

	written, largestOutput uint64
	jobs, mostBlocks       int
}

// origin identifies the samples of a source block. Replicas have the same origin.
type origin struct {
	mint    int64
	ordinal int
}

func (s *largeTenant) newBlock(b manifest.Block) manifest.Block {
	b.ULID = ulid.MustNew(ulid.Timestamp(s.now), ulid.DefaultEntropy())
	b.Chunks = b.Samples / 120
	return b
}

func (s *largeTenant) swap(change manifest.Change) {
	_, err := s.owner.Swap(s.t.Context(), "t", change)
	require.NoError(s.t, err)
}

// ship adds the blocks of all ingesters for one range. Their ULIDs are in random order.
func (s *largeTenant) ship(mint int64) {
	var change manifest.Change
	for _, i := range s.rng.Perm(len(s.limits.Ordinals)) {
		b := s.newBlock(manifest.Block{
			MinTime: mint, MaxTime: mint + rangeLength, Level: 1, Writer: fmt.Sprint(manifest.IngesterWriter, i),
			Series: s.seriesPerOrdinal, Samples: s.seriesPerOrdinal * samplesPerRange,
		})
		s.origins[b.ULID] = origin{mint, i / 3}
		change.Add = append(change.Add, b)
	}
	s.swap(change)
	s.limits.ShippedUpTo = mint + rangeLength
}

func (s *largeTenant) outputs(j *Job) (blocks []manifest.Block) {
	var sources []ulid.ULID
	for _, b := range j.Inputs {
		sources = append(sources, b.Sources...)
	}
	slices.SortFunc(sources, ulid.ULID.Compare)
	origins, ordinals := map[origin]bool{}, map[int]bool{}
	for _, id := range sources {
		origins[s.origins[id]], ordinals[s.origins[id].ordinal] = true, true
	}
	require.Equal(s.t, len(sources), 3*len(origins), "replicas are in different jobs")

	from, _ := manifest.ParseShard(j.Shard)
	count := max(from.Count, j.SplitInto)
	for i := range from.Overlapping(count) {
		b := s.newBlock(manifest.Block{
			MinTime: j.MinTime, MaxTime: j.MaxTime, Level: j.Level, Writer: manifest.CompactorWriter, Sources: sources,
			Shard:   manifest.HashShard{Index: i, Count: count}.String(),
			Series:  uint64(len(ordinals)) * s.seriesPerOrdinal / uint64(count),
			Samples: uint64(len(origins)) * s.seriesPerOrdinal * samplesPerRange / uint64(count),
		})
		s.written += b.Samples
		s.largestOutput = max(s.largestOutput, b.Series)
		blocks = append(blocks, b)
	}
	return blocks
}

// compact runs jobs until none remains. It plans again after a random subset, as concurrent workers would.
func (s *largeTenant) compact() *manifest.Manifest {
	for {
		m := s.owner.Known("t")
		s.mostBlocks = max(s.mostBlocks, len(m.Blocks))
		p := Make(m, s.now, s.limits)
		require.Empty(s.t, p.Skips)
		if len(p.Jobs) == 0 {
			return m
		}

		var change manifest.Change
		for _, i := range s.rng.Perm(len(p.Jobs))[:1+len(p.Jobs)*3/4] {
			require.LessOrEqual(s.t, len(p.Jobs[i].Blocks), DefaultMaxInputs)
			change.Add = append(change.Add, s.outputs(&p.Jobs[i])...)
			change.Replace = append(change.Replace, p.Jobs[i].Blocks...)
			s.jobs++
		}
		s.swap(change)
	}
}

func TestScaleCompaction(t *testing.T) {
	for _, tt := range []struct {
		series                  uint64
		ingesters, shards, days int
		full                    bool
	}{
		{5_000_000, 150, 1, 1, false},
		{30_000_000, 150, 4, 1, false},
		{100_000_000, 300, 16, 2, true},
		{1_000_000_000, 999, 128, 2, true},
	} {
		if tt.full && os.Getenv("SCALE_FULL") != "1" {
			continue
		}
		s := &largeTenant{
			t: t, rng: rand.New(rand.NewPCG(1, 1)), origins: map[ulid.ULID]origin{},
			seriesPerOrdinal: tt.series / uint64(tt.ingesters/3),
			limits: Limits{
				Replicas: 3, OutOfOrderTimeWindow: 3 * time.Hour, ShardSeries: DefaultShardSeries,
				Ordinals: map[string]int{},
			},
		}
		for i := range tt.ingesters {
			s.limits.Ordinals[fmt.Sprint(i)] = i / 3
		}
		now := func() time.Time { return s.now }
		s.owner = manifest.NewOwner(bucket.NewInMemoryWithClock(now), now, slog.New(slog.DiscardHandler), nil)

		for n := range int64(12 * tt.days) {
			mint := aligned(t0.UnixMilli(), dayLength).mint + n*rangeLength
			s.now = time.UnixMilli(mint).Add(3 * time.Hour)
			s.ship(mint)
			s.compact()
		}
		s.now = s.now.Add(2 * time.Hour)
		m := s.compact()

		writes := float64(s.written) / float64(tt.series*samplesPerRange*12*uint64(tt.days))
		t.Logf("%d series on %d ingesters: %d blocks per day, %.2f writes per sample, %d jobs per day, at most %d "+
			"series per block, at most %d listed blocks, %d removed blocks in %d days", tt.series, tt.ingesters,
			len(m.Blocks)/tt.days, writes, s.jobs/tt.days, s.largestOutput, s.mostBlocks, len(m.Removed), tt.days)
		require.Len(t, m.Blocks, tt.shards*tt.days)
		require.LessOrEqual(t, writes, 3.0)
		require.LessOrEqual(t, s.largestOutput, uint64(DefaultShardSeries))
	}
}
