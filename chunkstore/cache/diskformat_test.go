package cache

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzPartFile scans arbitrary bytes as a cache file. The records found must be contiguous, lie
// within the file, and encode back to the same bytes.
func FuzzPartFile(f *testing.F) {
	var file []byte
	for i := range int64(3) {
		file, _ = appendRecord(file, i*maxExtentBytes, pattern[:50+i])
	}
	f.Add(file)
	f.Add(file[:len(file)-1])
	f.Add(bytes.Repeat(file, 2))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		extents, end := scanPartFile(bytes.NewReader(data), int64(len(data)))
		at := int64(0)
		for _, x := range extents {
			require.LessOrEqual(t, x.end(), int64(partBytes))
			next := x.at + int64(x.length)
			require.LessOrEqual(t, next, int64(len(data)))
			again, _ := appendRecord(nil, int64(x.offset), data[x.at:next])
			require.Equal(t, again[4:], data[at+4:next], "the record must round-trip, apart from its checksum")
			at = next
		}
		require.Equal(t, at, end)
	})
}

func TestScanPartFileRejectsInvalidRecords(t *testing.T) {
	for name, r := range map[string]struct {
		off int64
		n   int
	}{
		"past the end of the part": {partBytes - 50, 51},
		"empty":                    {0, 0},
		"too long":                 {0, maxExtentBytes + 1},
	} {
		file, _ := appendRecord(nil, r.off, make([]byte, r.n))
		extents, end := scanPartFile(bytes.NewReader(file), int64(len(file)))
		require.Empty(t, extents, name)
		require.Zero(t, end, name)
	}
}
