package xorchunk

import (
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func TestIteratorEqualsPrometheus(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	var got chunkenc.Iterator
	for range 500 {
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		for i := range r.Int64N(20) {
			app.Append(0, 10*i+r.Int64N(10), r.Float64())
		}
		if r.IntN(5) == 0 {
			c.Reset(c.Bytes()[:max(2, len(c.Bytes())/2)])
		}

		want := c.Iterator(nil)
		got = Iterator(c, got)
		for typ := chunkenc.ValFloat; typ != chunkenc.ValNone; {
			if to := r.Int64N(220); r.IntN(4) == 0 {
				typ = want.Seek(to)
				require.Equal(t, typ, got.Seek(to))
			} else {
				typ = want.Next()
				require.Equal(t, typ, got.Next())
			}
			if typ != chunkenc.ValNone {
				wantT, wantF := want.At()
				gotT, gotF := got.At()
				require.Equal(t, []any{wantT, wantT, wantF}, []any{got.AtT(), gotT, gotF})
			}
		}
		require.Equal(t, want.Err(), got.Err())
	}
}
