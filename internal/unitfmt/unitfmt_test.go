package unitfmt

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBytesAndCount(t *testing.T) {
	for n, want := range map[int64]string{
		0:         "0 B",
		1023:      "1023 B",
		1024:      "1.00 KiB",
		10 << 10:  "10.0 KiB",
		100 << 20: "100 MiB",
		3 << 29:   "1.50 GiB",
		-2048:     "-2.00 KiB",
	} {
		require.Equal(t, want, Bytes(n))
	}
	for n, want := range map[int64]string{0: "0", 999: "999", 1500: "1.50k", 10_000_000: "10.0M", 123_456_789: "123M"} {
		require.Equal(t, want, Count(n))
	}
}
