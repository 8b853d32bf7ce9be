package origins

import (
	"log/slog"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// head has the series with the references 1 to its value.
type head uint64

func (h *head) NumSeries() int { return int(*h) }

func (*head) MinTime() int64 { return 1 }

func (h *head) Labels(ref uint64) labels.Labels {
	if ref > uint64(*h) {
		return labels.EmptyLabels()
	}
	return labels.FromStrings("ref", strconv.FormatUint(ref, 10))
}

func TestLossesMatchAMapOfAllSamples(t *testing.T) {
	for seed := range uint64(200) {
		r, h := rand.New(rand.NewPCG(seed, 0)), New(new(head(3)), t.TempDir(), -100, nil, "a")
		stored := map[[2]int64]ingesterapi.Origin{}
		for now := range int64(1000) {
			key := [2]int64{1 + r.Int64N(3), now - r.Int64N(1+r.Int64N(50))}
			o := ingesterapi.NewOrigin(r.Uint64N(1+seed%2), r.Uint64N(1+seed%3))
			first, repeated := stored[key]
			if !repeated {
				stored[key] = o
			}
			f := h.Record(uint64(key[0]), key[1], o, repeated)
			require.Equal(t, repeated && first != o, f.Lost, "seed %d, %v", seed, key)
			require.True(t, f.Warning == "" || seed%2 == 1, "seed %d: %v", seed, f)
			h.EndBatch()
		}
	}
}

func TestIncompleteHistoryIsNeverWrong(t *testing.T) {
	accounts := memaccount.New(memaccount.Config{StateBytes: 1, DefaultLimit: 1}, slog.New(slog.DiscardHandler), nil)
	r, h := rand.New(rand.NewPCG(1, 0)), New(new(head(1)), t.TempDir(), -100, accounts, "a")
	stored := map[int64]ingesterapi.Origin{}
	for now := range int64(100_000) {
		if r.IntN(50) == 0 { // a restart
			h = New(new(head(1)), t.TempDir(), now, accounts, "a")
		}
		at, o := now-r.Int64N(8), ingesterapi.NewOrigin(1, r.Uint64N(2))
		first, repeated := stored[at]
		if !repeated {
			stored[at] = o
		}
		if f := h.Record(1, at, o, repeated); f.Warning != ingesterapi.WarningUnverifiedRetry || !repeated {
			require.Equal(t, Finding{Lost: repeated && first != o}, f, now)
		}
	}
}

func TestStreamsThatTakeTurnsAreReported(t *testing.T) {
	for streams, want := range map[string]bool{
		"abab": true, "aaabbbaaab": true, "abcabca": true, "xyabab": true, "xabcdefabcdefabcdefabcdef": true,
		"abaaaaaaaaba": true, "aaaaabbbbbaaaaabbbbb": false,
		"aabb": false, "abcdefghijk": false, "aabbaacc": false,
	} {
		h, reported := New(new(head(1)), t.TempDir(), -100, nil, "a"), false
		for i, stream := range streams {
			f := h.Record(1, int64(i)*30*60_000, ingesterapi.NewOrigin(uint64(stream), uint64(i)), false)
			reported = reported || f.Warning == ingesterapi.WarningMergedStreams
		}
		require.Equal(t, want, reported, streams)
	}
}

func TestRemoteWriteCountsAsAStream(t *testing.T) {
	for _, lag := range []int64{-5, 25} {
		h, reported := New(new(head(1)), t.TempDir(), -100, nil, "a"), false
		for at := int64(100); at < 200; at += 10 {
			h.Record(1, at, ingesterapi.NewOrigin(1, 0), false)
			reported = h.Record(1, at-lag, 0, false).Warning == ingesterapi.WarningMergedStreams
		}
		require.True(t, reported, lag)
	}
}

func TestRunDoesNotCoverSamplesInBlocks(t *testing.T) {
	h, o := New(new(head(1)), t.TempDir(), -100, nil, "a"), ingesterapi.NewOrigin(1, 0)
	h.Record(1, -1, o, false)
	h.Record(1, 1, o, false)
	require.Equal(t, ingesterapi.WarningUnverifiedRetry, h.Record(1, 0, o, true).Warning)
}

func TestLateSampleOfAReplacedStreamIsNotReported(t *testing.T) {
	h := New(new(head(1)), t.TempDir(), -100, nil, "a")
	for _, s := range [][2]uint64{{'a', 1}, {'b', 3}, {'a', 2}, {'b', 4}} {
		require.Zero(t, h.Record(1, int64(s[1]), ingesterapi.NewOrigin(s[0], s[1]), false))
	}
}

func TestHistoryIsBoundedAndAdmitsWhatItForgot(t *testing.T) {
	const limit, points = 4 << 20, 500
	accounts := memaccount.New(memaccount.Config{StateBytes: 8 * limit, DefaultLimit: limit},
		slog.New(slog.DiscardHandler), nil)
	series := head(1000)
	h := New(&series, t.TempDir(), -100, accounts, "a")
	for at := range int64(points) {
		for ref := range uint64(series) {
			require.Zero(t, h.Record(ref+1, at, ingesterapi.NewOrigin(1, uint64(at)), false))
		}
		h.EndBatch()
	}
	var held int64
	for _, s := range h.table.entries {
		held += s.excess() * runBytes
	}
	require.Positive(t, held)
	require.LessOrEqual(t, held, int64(limit/4))
	require.Equal(t, held, accounts.Usage("a")["audits"])

	other := ingesterapi.NewOrigin(1, points)
	require.True(t, h.Record(1000, points-2, other, true).Lost)
	require.Equal(t, Finding{Warning: ingesterapi.WarningUnverifiedRetry}, h.Record(1000, 1, other, true))

	series = 0
	h.EndBatch()
	require.Empty(t, h.table.entries)
	require.EqualValues(t, 1000*journalEntryBytes, accounts.Usage("a")["audits"], "only the journal remains")
	h.Close()
	require.Empty(t, accounts.Usage("a"))
}
