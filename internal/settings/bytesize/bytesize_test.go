package bytesize

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]int64{
		"0":       0,
		"010":     10,
		"-1":      -1,
		"1048576": 1 << 20,
		"10GiB":   10 << 30,
		"1.5 MiB": 3 << 19,
		"512Mi":   512 << 20,
		"2GB":     2e9,
		"7B":      7,
	} {
		got, err := Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"", "GiB", "-1GiB", "1,5GiB", "0.5", "10 apples", "9EiB"} {
		_, err := Parse(text)
		require.Error(t, err, text)
	}
}

func TestUnsignedFlagRejectsNegativeSize(t *testing.T) {
	var size uint64
	f := flag.NewFlagSet("", flag.ContinueOnError)
	Var(f, &size, "size", 5, "")
	require.Error(t, f.Set("size", "-1"))
	require.EqualValues(t, 5, size)
	require.NoError(t, f.Set("size", "1KiB"))
	require.EqualValues(t, 1024, size)
}
