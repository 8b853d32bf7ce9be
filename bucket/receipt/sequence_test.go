package receipt

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/test/faketime"
)

func TestSequenceDetectsOnlyOutdatedCopy(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, dir, original := t.Context(), t.TempDir(), bucket.NewInMemory()
		const owner = "cluster"
		errOutdated := errors.New("outdated")
		fail := func() error { return errOutdated }
		start := func(bkt bucket.Bucket, disk string) *Sequence {
			cfg, log := identity.Config{Create: true, FormatLevel: 1}, slog.New(slog.DiscardHandler)
			return &Sequence{Bucket: identity.New(cfg, bkt, time.Now, log, nil), Path: filepath.Join(dir, disk)}
		}
		ingesters := []*Sequence{start(original, "a"), start(original, "b")}
		runAndCopy := func(minutes int) bucket.Bucket {
			for range minutes {
				time.Sleep(time.Minute)
				for _, s := range ingesters {
					require.NoError(t, s.Advance(ctx, owner, fail))
				}
			}
			copied := bucket.NewInMemory()
			names, err := Missing(ctx, original, copied)
			require.NoError(t, err)
			require.Less(t, len(names), 10, "old receipts must be deleted")
			for _, name := range names {
				require.NoError(t, Put(ctx, copied, name))
			}
			_, _, err = identity.Copy(ctx, original, copied)
			require.NoError(t, err)
			return copied
		}
		require.NoError(t, start(original, "restored").Advance(ctx, owner, fail))
		outdated, current := runAndCopy(300), runAndCopy(59)

		require.NoError(t, start(current, "a").Advance(ctx, owner, fail))
		require.NoError(t, start(current, "restored").Advance(ctx, owner, fail))
		// A disk carries its evidence to a new owner, as when a single node becomes a cluster.
		trial := start(outdated, "trial")
		require.NoError(t, trial.Advance(ctx, "next", fail))
		for range 100 {
			require.NoError(t, trial.Finish(ctx))
		}
		require.ErrorIs(t, start(outdated, "restored").Advance(ctx, "next", fail), errOutdated)
		require.NoError(t, start(current, "restored").Advance(ctx, "next", fail))
		require.ErrorIs(t, start(original, "restored").Advance(ctx, "next", fail), errOutdated)

		for range 5 {
			require.NoError(t, start(outdated, "new").Advance(ctx, owner, fail))
			require.ErrorIs(t, start(outdated, "a").Advance(ctx, owner, fail), errOutdated)
		}
		require.NoError(t, start(outdated, "a").Advance(ctx, owner, func() error { return nil }))
		require.NoError(t, start(outdated, "b").Advance(ctx, owner, fail), "the loss has been recorded")
		require.NoError(t, start(bucket.NewInMemory(), "b").Advance(ctx, owner, fail), "the identity is new")
	})
}
