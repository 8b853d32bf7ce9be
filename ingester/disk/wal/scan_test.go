package wal

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/prometheus/prometheus/tsdb/wlog"
	"github.com/prometheus/prometheus/util/compression"
	"github.com/stretchr/testify/require"
)

// writeSegment returns the bytes of a WAL segment that contains the given records.
func writeSegment(t testing.TB, codec compression.Type, records [][]byte) []byte {
	t.Helper()
	dir := t.TempDir()
	w, err := wlog.NewSize(slog.New(slog.DiscardHandler), nil, dir, 1<<30, codec)
	require.NoError(t, err)
	for _, r := range records {
		require.NoError(t, w.Log(r))
	}
	data, err := os.ReadFile(filepath.Join(dir, "00000000"))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return data
}

func randomRecords(r *rand.Rand, n, maxSize int) [][]byte {
	out := make([][]byte, n)
	for i := range out {
		out[i] = bytes.Repeat([]byte{byte(1 + r.IntN(255))}, r.IntN(maxSize))
		for j := range out[i] {
			if j%3 == 0 {
				out[i][j] = byte(r.IntN(256))
			}
		}
	}
	return out
}

func scanBytes(t testing.TB, data []byte) (records [][]byte, corrupt []corruptRange) {
	t.Helper()
	corrupt, err := scanRecords(bytes.NewReader(data), int64(len(data)), func(rec []byte) error {
		records = append(records, bytes.Clone(rec))
		return nil
	})
	require.NoError(t, err)
	return records, corrupt
}

func TestScanReadsAllRecordsWrittenByPrometheus(t *testing.T) {
	for _, codec := range compression.Types() {
		for _, maxSize := range []int{1, 100, 5000, 100_000} {
			t.Run(fmt.Sprintf("%s/%d", codec, maxSize), func(t *testing.T) {
				want := randomRecords(rand.New(rand.NewPCG(1, 2)), 60, maxSize)
				got, bad := scanBytes(t, writeSegment(t, codec, want))
				require.Empty(t, bad)
				require.Len(t, got, len(want))
				for i := range want {
					require.True(t, bytes.Equal(want[i], got[i]), "record %d", i)
				}
			})
		}
	}
}

// FuzzScan compares scanRecords with Prometheus' WAL reader. Both must return the same records up
// to the first corruption, and scanRecords must detect every corruption that Prometheus detects.
// After a corruption, scanRecords must continue without inventing records.
func FuzzScan(f *testing.F) {
	for seed := range uint64(4) {
		for _, codec := range compression.Types() {
			data := writeSegment(f, codec, randomRecords(rand.New(rand.NewPCG(seed, 7)), 20, 8000))
			f.Add(data, 0, byte(0))
			f.Add(data, len(data)/2, byte(1))
			f.Add(data[:len(data)*2/3], len(data)/3, byte(0x80))
		}
	}
	f.Add([]byte{1, 0, 0, 0, 0, 0, 0}, 0, byte(0))
	f.Add(make([]byte, logPageSize+1), 5, byte(9))
	f.Fuzz(func(t *testing.T, data []byte, at int, flip byte) {
		if len(data) > 1<<20 {
			return
		}
		data = bytes.Clone(data)
		if at >= 0 && at < len(data) {
			data[at] ^= flip
		}
		got, bad := scanBytes(t, data)
		padded := append(bytes.Clone(data), make([]byte, (logPageSize-len(data)%logPageSize)%logPageSize)...)
		r := wlog.NewReader(bytes.NewReader(padded))
		var want [][]byte
		for r.Next() {
			want = append(want, bytes.Clone(r.Record()))
		}
		if r.Err() == nil {
			for _, b := range bad {
				require.ErrorContains(t, b.reason, "torn",
					"Prometheus may miss only a torn record that is followed by zeros")
			}
			require.True(t, len(bad) > 0 || len(got) == len(want))
		} else {
			require.NotEmpty(t, bad, "Prometheus detected a corruption: %v", r.Err())
		}
		require.GreaterOrEqual(t, len(got), len(want))
		for i := range want {
			require.True(t, bytes.Equal(want[i], got[i]), "record %d", i)
		}
		last := int64(0)
		for i, b := range bad {
			require.LessOrEqual(t, last, b.off)
			require.LessOrEqual(t, b.off, b.end)
			require.Equal(t, i == len(bad)-1 && b.end == int64(len(data)), b.tail || b.end == int64(len(data)))
			last = b.end
		}
	})
}

func TestScanLosesOneRecordForOneFlippedByte(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	want := randomRecords(r, 200, 3000)
	data := writeSegment(t, compression.None, want)
	for range 300 {
		off := r.IntN(len(data) - 1)
		flipped := bytes.Clone(data)
		flipped[off] ^= byte(1 + r.IntN(255))
		got, bad := scanBytes(t, flipped)
		if len(bad) == 0 {
			// The first byte of padding may contain flags. Prometheus ignores them too.
			require.Equal(t, want, got)
			continue
		}
		require.Len(t, bad, 1)
		require.LessOrEqual(t, bad[0].off, int64(off))
		require.Less(t, int64(off), bad[0].end)
		// All records outside the corrupt range are read in order. A corrupt length loses the rest
		// of its page.
		lost := len(want) - len(got)
		require.Positive(t, lost)
		require.LessOrEqual(t, bad[0].end-bad[0].off, int64(2*logPageSize))
		i := 0
		for i < len(got) && bytes.Equal(got[i], want[i]) {
			i++
		}
		for ; i < len(got); i++ {
			require.True(t, bytes.Equal(got[i], want[i+lost]))
		}
	}
}
