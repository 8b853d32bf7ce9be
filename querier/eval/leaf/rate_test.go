package leaf

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

func TestSecondsEqualsDivision(t *testing.T) {
	const longest = math.MaxInt64 / int64(time.Millisecond)
	r := rand.New(rand.NewPCG(1, 2))
	for i := range int64(2_000_000) {
		for _, ms := range []int64{i, longest - i, r.Int64N(longest) >> r.IntN(24)} {
			if got, want := seconds(ms), float64(ms)/1000; got != want {
				t.Fatalf("seconds(%d) = %v, want %v", ms, got, want)
			}
		}
	}
}
