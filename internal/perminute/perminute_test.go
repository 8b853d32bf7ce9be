package perminute

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCounter(t *testing.T) {
	var c Counter
	at := func(seconds, n int) float64 {
		rate, _ := c.Add(n, time.Unix(int64(seconds), 0))
		return rate
	}
	require.Zero(t, at(600, 0))
	require.InDelta(t, 3, at(610, 30), 0, "rate of the first minute so far")
	n, _ := c.Minute(time.Unix(610, 0))
	require.Equal(t, 30, n)
	require.InDelta(t, 0.5, at(665, 600), 0, "rate of the last complete minute")
	n, _ = c.Minute(time.Unix(670, 0))
	require.Equal(t, 30, n)
	require.InDelta(t, 10, at(720, 0), 0)
	_, last := c.Add(0, time.Unix(721, 0))
	require.Equal(t, time.Unix(665, 0), last)
	require.Zero(t, at(900, 0))
}
