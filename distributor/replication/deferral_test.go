package replication

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// TestDeferralCountsAsTemporaryFailure covers each order in which three replicas store (s), reject (r) or
// defer (d) a sample, or fail (f).
func TestDeferralCountsAsTemporaryFailure(t *testing.T) {
	const kinds = "srdf"
	reasons := map[rune]ingesterapi.Reason{'r': ingesterapi.ReasonSeriesLimit, 'd': ingesterapi.ReasonDeferred}
	for n := range 64 {
		responses := string([]byte{kinds[n%4], kinds[n/4%4], kinds[n/16]})
		b, l := batch(0, 1, 1), tracker{items: []item{{floatsEnd: 1, replicas: 3}}}
		l.begin(2)
		for _, kind := range responses {
			switch {
			case l.undecided == 0:
			case kind == 'f':
				l.recordFailure([]int32{0})
			case kind == 's':
				l.recordResponse([]int32{0}, b, &ingesterapi.PushResult{Floats: 1})
			default:
				l.recordResponse([]int32{0}, b, &ingesterapi.PushResult{
					Rejected: []ingesterapi.Rejection{{Reason: reasons[kind], Floats: 1, Samples: []int32{0}}},
				})
			}
		}

		var res ingesterapi.PushResult
		err := l.fillResult(b, &res)
		switch stored := strings.Count(responses, "s"); {
		case stored >= 2:
			require.Equal(t, 1, res.Floats, responses)
		case stored+strings.Count(responses, "r") >= 2:
			require.Equal(t, reasons['r'], res.Rejected[0].Reason, responses)
		case strings.Contains(responses, "d"):
			require.NoError(t, res.Check(b), responses)
			require.Equal(t, reasons['d'], res.Rejected[0].Reason, responses)
		default:
			require.ErrorIs(t, err, errUndecided, responses)
		}
	}
}
