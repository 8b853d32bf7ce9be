package remotewrite

import (
	"strings"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

// AppendLabel must produce the same bytes as Prometheus' encoder, for labels of any length.
func TestAppendLabel(t *testing.T) {
	for _, n := range []int{0, 1, 63, 64, 120, 127, 128, 129, 1 << 14} {
		l := prompb.Label{Name: "n" + strings.Repeat("a", n), Value: "v" + strings.Repeat("b", n)}
		want, err := (&prompb.TimeSeries{Labels: []prompb.Label{l, l}}).Marshal()
		require.NoError(t, err)
		require.Equal(t, want, AppendLabel(AppendLabel(nil, l.Name, l.Value), l.Name, l.Value), n)
	}
	r := &Request{Buf: AppendLabel(nil, "a", "")}
	got, err := AppendLabels1(nil, r, Span{0, uint32(len(r.Buf))})
	require.NoError(t, err)
	require.Equal(t, "a", got[0].Name)
	require.Empty(t, got[0].Value)
}
