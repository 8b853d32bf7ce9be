package identity

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestCreate(t *testing.T) {
	b := bucket.NewInMemory()
	id, err := Find(t.Context(), b)
	require.NoError(t, err)
	require.Empty(t, id)

	first, err := Create(t.Context(), b, 1, time.UnixMilli(7))
	require.NoError(t, err)
	second, err := Create(t.Context(), b, 1, time.UnixMilli(8))
	require.NoError(t, err)
	require.Equal(t, first, second, "the first identity must be kept")
	require.Equal(t, `{"id":"`+first+`","created_at":7,"format_level":1}`+"\n", buckettest.Get(t, b, Key))
	id, err = Find(t.Context(), b)
	require.NoError(t, err)
	require.Equal(t, first, id)
}

// TestCreateRecoversFromLostResponse checks that Create succeeds if the put returns an error but
// the object was written.
func TestCreateRecoversFromLostResponse(t *testing.T) {
	b := faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("PutIfAbsent", faultbucket.After))
	id, err := Create(t.Context(), b, 1, time.Now())
	require.NoError(t, err)
	found, err := Find(t.Context(), b)
	require.NoError(t, err)
	require.Equal(t, found, id)

	b = faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("PutIfAbsent", faultbucket.Before))
	_, err = Create(t.Context(), b, 1, time.Now())
	require.ErrorIs(t, err, faultbucket.ErrInjected)
}

func TestCopy(t *testing.T) {
	src, dst := bucket.NewInMemory(), bucket.NewInMemory()
	from, to, err := Copy(t.Context(), src, dst)
	require.NoError(t, err)
	require.Empty(t, from+to, "neither bucket has an identity")

	id, err := Create(t.Context(), src, 1, time.Now())
	require.NoError(t, err)
	for range 2 { // Copy is idempotent.
		from, to, err = Copy(t.Context(), src, dst)
		require.NoError(t, err)
		require.Equal(t, []string{id, id}, []string{from, to})
	}
	require.Equal(t, buckettest.Get(t, src, Key), buckettest.Get(t, dst, Key))

	own := bucket.NewInMemory()
	other, err := Create(t.Context(), own, 1, time.Now())
	require.NoError(t, err)
	from, to, err = Copy(t.Context(), src, own)
	require.NoError(t, err)
	require.Equal(t, []string{id, other}, []string{from, to}, "an existing identity must not be overwritten")

	_, _, err = Copy(t.Context(), src,
		faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("PutIfAbsent", faultbucket.Before)))
	require.ErrorIs(t, err, faultbucket.ErrInjected)
}

func FuzzDecode(f *testing.F) {
	for _, seed := range []string{
		`{"id":"ABC","created_at":1}`, `{"id":"ABC","later":{}}`, `{"id":""}`, `{"id":"a b"}`, `{}`, `[]`, ``,
		"{\"id\":\"\u00e9\"}",
		`{"id":"` + strings.Repeat("a", 65) + `"}`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		o, err := decode(data)
		if err != nil {
			return
		}
		require.Regexp(t, `^[A-Za-z0-9-]{1,64}$`, o.ID)
		again, err := decode(encode(o))
		require.NoError(t, err)
		require.Equal(t, o, again)
	})
}
