package identity

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// guardAt returns the Guard of a new process that supports the given format level.
func guardAt(level int, b bucket.Bucket) *Guard {
	p := newProcess()
	p.FormatLevel = level
	return p.guard(b, time.Now)
}

func TestNewBucketHasSupportedLevel(t *testing.T) {
	g := guardAt(3, bucket.NewInMemory())
	require.Equal(t, 1, g.FormatLevel())
	require.NoError(t, g.Verify(t.Context()))
	require.Equal(t, 3, g.FormatLevel())
}

func TestObjectWithoutLevelHasLevelOne(t *testing.T) {
	b, data := bucket.NewInMemory(), `{"id":"ABC","later":true}`
	require.NoError(t, b.Put(t.Context(), Key, strings.NewReader(data), int64(len(data))))
	g := guardAt(2, b)
	require.NoError(t, g.Verify(t.Context()))
	require.Equal(t, 1, g.FormatLevel())
}

// TestRaisedLevelFencesOlderProcess checks that a running older process cannot update a manifest
// after the upgrade, and that it keeps running.
func TestRaisedLevelFencesOlderProcess(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := bucket.NewInMemory()
		older, newer := guardAt(1, b), guardAt(2, b)
		require.NoError(t, older.Verify(t.Context()))
		id, _ := older.State()
		exited := make(chan error, 1)
		go func() { exited <- older.Run(t.Context()) }()

		require.NoError(t, newer.Verify(t.Context()))
		require.Equal(t, 1, newer.FormatLevel())
		require.NoError(t, newer.RaiseLevel(t.Context()))
		require.Equal(t, 2, newer.FormatLevel())
		after, _ := newer.State()
		require.Equal(t, id, after)

		time.Sleep(bucket.MaxAdmissionAge + time.Second)
		require.ErrorIs(t, older.PutIfAbsent(t.Context(), "t/manifest", nil), ErrNewerFormat)
		for _, err := range tryAllOperations(t.Context(), older) {
			require.ErrorIs(t, err, ErrNewerFormat)
			require.NotErrorIs(t, err, ErrMismatch)
		}
		require.NoError(t, older.RaiseLevel(t.Context())) // The level must not decrease.
		require.ErrorIs(t, CheckLevel(t.Context(), b, 1), ErrNewerFormat)
		time.Sleep(time.Minute)
		require.Empty(t, exited)

		require.ErrorIs(t, guardAt(1, b).Run(t.Context()), ErrNewerFormat, "a process that has just started exits")
	})
}

func TestFailedUpgradeKeepsLevel(t *testing.T) {
	b := bucket.NewInMemory()
	require.NoError(t, guardAt(1, b).Verify(t.Context()))
	g := guardAt(2, faultbucket.New(t, b, faultbucket.On("Put", faultbucket.Before)))
	require.ErrorIs(t, g.RaiseLevel(t.Context()), faultbucket.ErrInjected)
	require.Equal(t, 1, g.FormatLevel())
}

func TestCopyRaisesLevelOfBackupOnly(t *testing.T) {
	src, backup, unrelated := bucket.NewInMemory(), bucket.NewInMemory(), bucket.NewInMemory()
	require.NoError(t, guardAt(1, src).Verify(t.Context()))
	require.NoError(t, guardAt(1, unrelated).Verify(t.Context()))
	_, _, err := Copy(t.Context(), src, backup)
	require.NoError(t, err)

	require.NoError(t, guardAt(2, src).RaiseLevel(t.Context()))
	for _, dst := range []bucket.Bucket{backup, unrelated} {
		_, _, err = Copy(t.Context(), src, dst)
		require.NoError(t, err)
	}
	require.ErrorIs(t, CheckLevel(t.Context(), backup, 1), ErrNewerFormat)
	require.NoError(t, CheckLevel(t.Context(), unrelated, 1))
}
