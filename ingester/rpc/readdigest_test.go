package rpc

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// readWithDigest returns the digest and the sample timestamps of a response with all series of the ingester.
func readWithDigest(
	t *testing.T, r *Reader, request ingesterapi.DigestRequest,
) (*ingesterapi.Digest, map[string][]int64) {
	t.Helper()
	s, err := r.SelectWithDigest(t.Context(), "a", everything, 0, math.MaxInt64, request, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	return s.Digest, timesOf(t, s.Series)
}

func TestDigestRevealsThePartitionOfANewSample(t *testing.T) {
	i := newIngester(t, true)
	fill(t, i, seeded(t), 15, true)
	w := startWire(t, i, nil)
	const key = math.MaxUint64

	none, want := readWithDigest(t, w.Reader, ingesterapi.DigestRequest{})
	require.Nil(t, none)
	require.NotEmpty(t, want)
	before, got := readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: key})
	require.Equal(t, want, got)
	only, got := readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: key, Only: true})
	require.Equal(t, before, only)
	require.Empty(t, got)
	otherKey, _ := readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: 1, Only: true})
	require.NotEqual(t, before, otherKey)

	added := labels.FromStrings("__name__", "added")
	push(t, i, new(batch).floats(added, 1, testStart.UnixMilli()))
	after, _ := readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: key, Only: true})
	_, got = readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: key, Partitions: before.Differing(after)})
	require.Contains(t, got, added.String())
	require.Less(t, len(got), len(want))
}

// Package chunkdigest bounds its work by this property of the TSDB.
func TestOnlyMergedChunksLackAReference(t *testing.T) {
	i := newIngester(t, false)
	lset, end := labels.FromStrings("__name__", "m"), testStart.UnixMilli()
	merged := func() (all []bool) {
		s, err := NewLocalReader(i).Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
		require.NoError(t, err)
		defer s.Close()
		require.True(t, s.Series.Next())
		for metas := s.Series.At().Iterator(nil); metas.Next(); {
			all = append(all, metas.At().Ref == 0)
		}
		return all
	}

	push(t, i, new(batch).floats(lset, 1, end-9000, end-7000))
	_, err := i.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	push(t, i, new(batch).floats(lset, 1, end-3000, end-1000))
	require.Equal(t, []bool{false, false}, merged(), "one chunk is in a block, and one is in the head")
	push(t, i, new(batch).floats(lset, 1, end-8000, end-2000))
	require.NotContains(t, merged(), false)
}

func TestCompleteReadsShareOneStream(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 15, false)
	w := startWire(t, i, smallFrames)
	for range 3 {
		_, err := w.Plan(t.Context(), "a", everything, 0, 1)
		require.NoError(t, err)
		readWithDigest(t, w.Reader, ingesterapi.DigestRequest{})
		readWithDigest(t, w.Reader, ingesterapi.DigestRequest{Key: 1, Only: true})
		names, _, err := w.LabelNames(t.Context(), "b", everything, 0, math.MaxInt64, nil)
		require.NoError(t, err)
		require.Empty(t, names, "the other tenant has no series")
	}
	require.LessOrEqual(t, w.streams.Load(), int64(2), "the stream that opens the connection may not be reused")

	// The rest of an abandoned response must not reach the next call.
	abandoned, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	require.True(t, abandoned.Series.Next())
	abandoned.Close()
	_, err = w.Plan(t.Context(), "a", everything, 0, 1)
	require.NoError(t, err)
}

func TestReadErrorFailsTheDigest(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 5, false)
	w := startWire(t, &brokenChunks{i}, nil)
	request := ingesterapi.DigestRequest{Key: 1, Only: true}
	_, err := w.SelectWithDigest(t.Context(), "a", everything, 0, math.MaxInt64, request, nil, anyName())
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
}
