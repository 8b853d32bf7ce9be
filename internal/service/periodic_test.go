package service

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

func TestTicksFollowSchedule(t *testing.T) {
	for atStart, want := range map[bool][]float64{false: {10, 15, 20}, true: {0, 10, 15, 20}} {
		faketime.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 25*time.Second)
			defer cancel()
			wake := make(chan struct{}, 1)
			time.AfterFunc(15*time.Second, func() { wake <- struct{}{} })

			var seconds []float64
			began := time.Now()
			for now := range Ticks(ctx, Schedule{Interval: 10 * time.Second, AtStart: atStart, Wake: wake}) {
				seconds = append(seconds, now.Sub(began).Seconds())
				time.Sleep(time.Second) // The work must not shift later ticks.
			}
			require.Equal(t, want, seconds)
		})
	}
}
