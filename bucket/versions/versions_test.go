package versions

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestKeys(t *testing.T) {
	for _, n := range []uint64{1, 7, math.MaxUint64} {
		got, ok := ParseKey("a/", Key("a/", n))
		require.True(t, ok)
		require.Equal(t, n, got)
	}
	for _, key := range []string{
		"", "a/", "a/7", "b/00000000000000000007", "a/00000000000000000000", "a/+0000000000000000007",
		"a/0000000000000000000x",
		"a/99999999999999999999", "a/00000000000000000007/x",
	} {
		_, ok := ParseKey("a/", key)
		require.False(t, ok, key)
	}
}

func TestList(t *testing.T) {
	bkt := faultbucket.New(t, bucket.NewInMemory(), nil)
	for _, n := range []uint64{10, 9, 2} {
		buckettest.Put(t, bkt, Key("a/", n), "x")
	}
	buckettest.Put(t, bkt, "a/other", "x")
	list, err := List(t.Context(), bkt, "a/")
	require.NoError(t, err)
	require.Len(t, list, 3)
	require.Equal(t, uint64(2), list[0].Number)
	require.Equal(t, uint64(10), list[2].Number)
	require.Equal(t, int64(1), list[2].Bytes)
	bkt.SetPlan(faultbucket.On("List", faultbucket.Before))
	_, err = List(t.Context(), bkt, "a/")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorIs(t, err, faultbucket.ErrInjected)
}

func TestReplaced(t *testing.T) {
	began := time.Unix(1e9, 0)
	list := make([]Version, 6)
	for i := range list {
		list[i] = Version{Number: uint64(i + 1), Written: began.Add(time.Duration(i) * time.Hour)}
	}
	var replaced []int
	for i := range list {
		if Replaced(list, i, 2) {
			replaced = append(replaced, i)
		}
	}
	require.Equal(t, []int{0, 1, 2}, replaced, "the successor of list[3] is only an hour old")
	require.False(t, Replaced(list, 2, 4), "the four newest versions must be kept")
}

func TestEqualIgnoresTimeZone(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0).In(time.FixedZone("GMT", 0)) }
	v := Version{Number: 1, Written: at(1), Bytes: 1}
	require.True(t, v.Equal(Version{1, at(1), 1}))
	for _, other := range []Version{{2, at(1), 1}, {1, at(2), 1}, {1, at(1), 2}} {
		require.False(t, v.Equal(other))
	}
}
