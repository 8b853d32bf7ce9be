package leaf

import (
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

func TestBuffersDropLargeSlices(t *testing.T) {
	var p Buffers
	p.putBatch(&batch{rows: make([]float64, maxPooledElements+1)})
	require.Zero(t, cap(p.getBatch().rows))

	p.recycle(&window{points: make([]promql.FPoint, maxPooledElements+1)})
	var w window
	p.equip(&w)
	require.Zero(t, cap(w.points))
}
