package recordstore

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/bucket/versions"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/test/faketime"
)

func recordAt(epoch uint64) *record.Record {
	return &record.Record{Cluster: "bucket/1", Epoch: epoch, Factor: 3}
}

func TestConcurrentUpdatesAreAllApplied(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		bkt, errs := bucket.NewInMemory(), make(chan error, 8)
		require.NoError(t, write(t.Context(), bkt, recordAt(1)))
		for range cap(errs) {
			go func() {
				_, err := Update(t.Context(), bkt, nil, func(next *record.Record) error {
					time.Sleep(time.Second) // All writers read the same epoch.
					next.Floor++
					return nil
				})
				errs <- err
			}()
		}
		for range cap(errs) {
			require.NoError(t, <-errs)
		}

		rec, err := Update(t.Context(), bkt, nil, func(*record.Record) error { return ErrUnchanged })
		require.NoError(t, err)
		require.EqualValues(t, 8, rec.Floor)
		require.EqualValues(t, 9, rec.Epoch)
	})
}

func TestLatestComparesKnownRecord(t *testing.T) {
	for name, c := range map[string]struct {
		known *record.Record
		err   error
		epoch uint64
	}{
		"current":       {recordAt(3), nil, 3},
		"older":         {recordAt(2), nil, 3},
		"missing epoch": {recordAt(1), nil, 3},
		"write-back":    {recordAt(7), nil, 7},
		"other cluster": {&record.Record{Cluster: "bucket/2", Epoch: 7, Factor: 3}, ErrDiverged, 3},
		"other content": {&record.Record{Cluster: "bucket/1", Epoch: 3, Factor: 1}, ErrDiverged, 3},
		"other history": {&record.Record{Cluster: "bucket/1", Epoch: 2, Factor: 1}, ErrDiverged, 3},
	} {
		bkt := bucket.NewInMemory()
		require.NoError(t, errors.Join(write(t.Context(), bkt, recordAt(2)), write(t.Context(), bkt, recordAt(3))))
		got, err := Latest(t.Context(), bkt, c.known)
		require.ErrorIs(t, err, c.err, name)
		if err == nil {
			require.Equal(t, recordAt(c.epoch), got, name)
		}
		got, err = Latest(t.Context(), bkt, nil)
		require.NoError(t, err, name)
		require.Equal(t, recordAt(c.epoch), got, name)
	}
}

func TestLatestRejectsCorruptObject(t *testing.T) {
	bkt, key := bucket.NewInMemory(), versions.Key(Prefix, 2)
	require.NoError(t, errors.Join(write(t.Context(), bkt, recordAt(1)), write(t.Context(), bkt, recordAt(2))))
	good := buckettest.Get(t, bkt, key)
	for name, content := range map[string]string{
		"empty": "", "truncated": good[:len(good)-1], "checksum": good[:len(good)-8] + "xxxx" + good[len(good)-4:],
		"other epoch": buckettest.Get(t, bkt, versions.Key(Prefix, 1)),
	} {
		buckettest.Put(t, bkt, key, content)
		_, err := Latest(t.Context(), bkt, nil)
		require.ErrorContains(t, err, key, name)
	}
}

func TestDelayedReplaceRunFails(t *testing.T) {
	bkt, previous := bucket.NewInMemory(), ""
	for _, run := range []string{"first", "second", "third"} {
		found, number, err := ReadRun(t.Context(), bkt, "disk")
		require.NoError(t, err)
		require.Equal(t, previous, found)
		require.NoError(t, ReplaceRun(t.Context(), bkt, "disk", number, run))
		for old := range number + 1 {
			require.ErrorIs(t, ReplaceRun(t.Context(), bkt, "disk", old, "delayed"), bucket.ErrExists)
		}
		previous = run
	}
}
