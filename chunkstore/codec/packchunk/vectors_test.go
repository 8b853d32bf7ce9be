package packchunk

import (
	"encoding/hex"
	"math"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

type vector struct {
	name    string
	samples int
	time    func(i int) int64
	value   func(i int) float64
	encoded string
}

// vectors returns chunks that every release must decode on every CPU. Never change an entry.
func vectors() []vector {
	regular := func(i int) int64 { return 1_700_000_000_000 + 15_000*int64(i) }
	late := func(i int) int64 { return regular(i) + int64(i%17/16*i) }
	jittery := func(i int) int64 { return regular(i) + int64(i*i*i%23) }
	return []vector{
		{"one sample", 1, regular, func(int) float64 { return -2.5 }, "070180a0abfef962010131"},
		{"constant", 960, regular, func(int) float64 { return 1 }, "0cc00780a0abfef96200b0ea01010002"},
		{"rare changes", 200, late, func(i int) float64 { return float64(i*i/9000) * 4096 }, "" +
			"35c80180a0abfef96201b0ea011602020f010355551502bce701010919ca546dcbc40e51bf3b0ecd7cac029348d01952458c" +
			"8d401700050002320504023e010100008040"},
		{"decimal counter", 60, jittery, func(i int) float64 { return float64(i*i*7+i*i%11) / 100 }, "" +
			"383c80a0abfef9620384ea010100010505279578fb09ee62b31a68768b0ea5df7025de7e82bbd8ac069adda243e9373c19b7" +
			"9fc22e36a681063c02000201000210010a4a004000420935145145196ae8a18826aae8f2cb33dfbcf30f4114914413515465" +
			"95565e8965e6996bbe39e79d7bf30d38e18833e288249668e28968a39db6da6bb3d28a2bafc0128b7c32"},
		{"gauge with outliers", 80, regular, func(i int) float64 { return float64(i*i%5 + i%19/18*i*1e6) }, "" +
			"0b5080a0abfef96200b0ea014200020201010944048808101111110100040001010b04000480d1ca081a1de8339b2e000000" +
			"d0671699c0ea219dd9b4fabeea21d9f4d9c1035cf607"},
		{"corrections", 30, regular, func(i int) float64 {
			return math.Float64frombits(math.Float64bits(float64(i*i+1)/1000) + uint64(i%3))
		}, "" +
			"0b1e80a0abfef96200b0ea011e430002010202020205132088418a3928a9c59a7b30ca49abbd38ebcd0101000203030104db" +
			"b66d1b"},
		{"special values", len(specialBits), regular, func(i int) float64 {
			return math.Float64frombits(specialBits[i])
		}, "" +
			"0b0c80a0abfef96200b0ea010c40000201000100011684808080808080200006ffffffffffffffffff01013f068080808080" +
			"8080808001010480808080808080f0430001ffffffffffffff873c020482808080808080040025d9fcbd7915000080fe0f00" +
			"00000000000030d6000000000000f07f39000000000000e04300"},
	}
}

func TestVectors(t *testing.T) {
	for _, v := range vectors() {
		t.Run(v.name, func(t *testing.T) {
			want := make([]promql.FPoint, v.samples)
			for i := range want {
				want[i] = promql.FPoint{T: v.time(i), F: v.value(i)}
			}
			chunk, err := hex.DecodeString(v.encoded)
			require.NoError(t, err)
			got, err := new(Decoder).Append(nil, chunk, math.MinInt64, math.MaxInt64)
			require.NoError(t, err)
			requireSameBits(t, want, got)
		})
	}
}
