package samplemerge

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// numberedSet returns one series without chunks for each number, and then fails with err if it is
// set. Each call to At allocates new labels.
type numberedSet struct {
	numbers []int
	next    int
	err     error
}

func (s *numberedSet) Next() bool { s.next++; return s.next <= len(s.numbers) }
func (s *numberedSet) At() storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{
		Lset:            labels.FromStrings("job", "a job with a name", "n", fmt.Sprintf("%06d", s.numbers[s.next-1])),
		ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator { return storage.NewListChunkSeriesIterator() },
	}
}

func (s *numberedSet) Err() error {
	if s.next <= len(s.numbers) {
		return nil
	}
	return s.err
}

func (s *numberedSet) Warnings() annotations.Annotations {
	return annotations.New().Add(fmt.Errorf("%d series", len(s.numbers)))
}

// randomSets returns k sets that each hold a random majority of the same n series.
func randomSets(r *rand.Rand, k, n int) (sets []storage.ChunkSeriesSet) {
	for range k {
		s := &numberedSet{}
		for i := range n {
			if r.IntN(4) > 0 {
				s.numbers = append(s.numbers, i)
			}
		}
		sets = append(sets, s)
	}
	return sets
}

func TestSetsAreMergedInOrder(t *testing.T) {
	for seed := range testseed.Each(t, 50) {
		type found struct {
			lset    string
			sources int
		}
		read := func(merge func([]storage.ChunkSeriesSet, int) storage.ChunkSeriesSet) (out []found) {
			r := rand.New(rand.NewPCG(seed, 5))
			k, n, limit := r.IntN(8), r.IntN(30), r.IntN(3)*r.IntN(20)
			set := merge(append(randomSets(r, k, n), randomSets(r, 2, 1+n/2)...), limit)
			for set.Next() {
				sources, _ := Cost(set.At())
				out = append(out, found{set.At().Labels().String(), sources})
			}
			require.NoError(t, set.Err())
			require.NotEmpty(t, set.Warnings())
			return out
		}
		require.Equal(t, read(func(sets []storage.ChunkSeriesSet, limit int) storage.ChunkSeriesSet {
			return storage.NewMergeChunkSeriesSet(sets, limit, ChunkSeries)
		}), read(Sets), "seed %d", seed)
	}
}

func TestSetsStopsOnFirstError(t *testing.T) {
	broken := errors.New("broken")
	for _, sets := range [][]storage.ChunkSeriesSet{
		{&numberedSet{numbers: []int{1}, err: broken}, &numberedSet{numbers: []int{1, 2, 3}}},
		{&numberedSet{numbers: []int{1, 2, 3}}, &numberedSet{numbers: []int{1}, err: broken}},
	} {
		set := Sets(sets, 0)
		require.True(t, set.Next())
		require.False(t, set.Next())
		require.False(t, set.Next())
		require.ErrorIs(t, set.Err(), broken)
	}
	require.False(t, Sets(nil, 0).Next())
	one := Sets([]storage.ChunkSeriesSet{&numberedSet{numbers: []int{1, 2}}}, 1)
	require.True(t, one.Next())
	require.False(t, one.Next())
}

// BenchmarkSets merges one set per block, for block counts ranging from half a day in an ingester
// to a year in object storage.
func BenchmarkSets(b *testing.B) {
	for _, k := range []int{2, 7, 365} {
		series := make([]storage.ChunkSeries, 1000)
		all := &numberedSet{}
		for i := range series {
			all.numbers, all.next = append(all.numbers, i), i+1
			series[i] = all.At()
		}
		for name, merge := range map[string]func([]storage.ChunkSeriesSet, int) storage.ChunkSeriesSet{
			"own": Sets,
			"prometheus": func(sets []storage.ChunkSeriesSet, limit int) storage.ChunkSeriesSet {
				return storage.NewMergeChunkSeriesSet(sets, limit, ChunkSeries)
			},
		} {
			b.Run(fmt.Sprintf("sets=%d/%s", k, name), func(b *testing.B) {
				for b.Loop() {
					sets := make([]storage.ChunkSeriesSet, k)
					for i := range sets {
						sets[i] = &sliceSet{series: slices.Clone(series)}
					}
					set := merge(sets, 0)
					for set.Next() {
						set.At()
					}
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*k*len(series)), "ns/source")
			})
		}
	}
}

type sliceSet struct {
	storage.ChunkSeriesSet
	series []storage.ChunkSeries
	at     storage.ChunkSeries
}

func (s *sliceSet) At() storage.ChunkSeries { return s.at }
func (s *sliceSet) Err() error              { return nil }

func (s *sliceSet) Next() bool {
	if len(s.series) == 0 {
		return false
	}
	s.at, s.series = s.series[0], s.series[1:]
	return true
}
