package jumpclock

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestJumpsApplyToAllMappingsAndToLaterFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "clock")
	open := func() *Clock {
		c, err := Open(path)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, c.Close()) })
		return c
	}
	writer, before := open(), time.Now().Add(-time.Second)
	require.NoError(t, writer.Forward(time.Hour))
	reader := open()
	require.NoError(t, writer.Forward(time.Hour))
	after := time.Now()

	require.WithinRange(t, reader.Now(), after.Add(2*time.Hour), time.Now().Add(2*time.Hour+time.Minute))
	require.Equal(t, before, reader.FileTime(before))
	require.Equal(t, after.Add(2*time.Hour), reader.FileTime(after))
}
