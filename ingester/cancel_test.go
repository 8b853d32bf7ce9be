package ingester

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestCanceledPushStopsAndCanBeRetried(t *testing.T) {
	t0 := ms(testStart)
	older := make([]int64, maxOOOCommit+10)
	for i := range older {
		older[i] = t0 - 1 - int64(i)
	}
	cases := map[string][]int64{
		"out of order": older, "repeated": slices.Repeat([]int64{t0 + 1}, 100),
		"partly committed": append([]int64{t0 + 1}, slices.Repeat([]int64{t0 + 2}, 100)...),
	}
	for name, timestamps := range cases {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.push(new(batch).floats(named("m"), 1, t0))
			b := new(batch).floats(named("m"), 1, timestamps...)
			b.HasOrigins = true
			for i := range b.Floats {
				b.Floats[i].Origin = ingesterapi.NewOrigin(1, 1)
			}

			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			var r ingesterapi.PushResult
			require.ErrorIs(t, f.Push(ctx, "a", &b.Batch, &r), context.Canceled)

			require.NoError(t, f.send(b, &r))
			require.Equal(t, len(timestamps), r.Floats)
			require.Empty(t, r.Rejected)
			require.Empty(t, r.Warnings, "the origins of the committed samples must be known")
		})
	}
}
