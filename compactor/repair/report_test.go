package repair

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestLostRangesCoverBlockIfIndexHasOtherTimes(t *testing.T) {
	whole := []Range{{100, 200}}
	for name, tt := range map[string]struct{ lost, want []Range }{
		"inside":                 {[]Range{{110, 120}}, []Range{{110, 120}}},
		"last sample at the end": {[]Range{{190, 201}}, []Range{{190, 200}}},
		"only sample at the end": {[]Range{{200, 201}}, whole},
		"before":                 {[]Range{{0, 100}}, whole},
		"after":                  {[]Range{{300, 400}}, whole},
		"overlapping":            {[]Range{{150, 250}}, whole},
		"inside and after":       {[]Range{{110, 120}, {300, 400}}, whole},
	} {
		t.Run(name, func(t *testing.T) {
			var r Report
			l := losses{chunks: 2, ranges: tt.lost}
			l.conclude(&r, &manifest.Block{MinTime: 100, MaxTime: 200, Series: 1, Chunks: 2, Samples: 9}, Count{})
			require.Equal(t, tt.want, r.Ranges)
		})
	}
}
