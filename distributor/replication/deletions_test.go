package replication

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestWriteIsRepeatedForReplicaThatMissedADeletion(t *testing.T) {
	const deletedAt = 1000
	for sampleTime, wantHint := range map[int64]int64{deletedAt: deletedAt, deletedAt + 1: 0} {
		c := newCluster(t, 3, 1, "a", "b", "c")
		informed, unaware, down := c.peers[c.members[0].ID], c.peers[c.members[1].ID], c.peers[c.members[2].ID]
		var hint atomic.Int64
		informed.serve = func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
			res, err := informed.push(b)
			res.LastDeletion = deletedAt
			done(res, err)
		}
		unaware.serve = func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
			hint.Store(b.LastDeletion)
			done(unaware.push(b))
		}
		down.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
			done(nil, unavailable(errors.New("down")))
		}

		var res ingesterapi.PushResult
		c.store(newTestReplicator(t, c, testConfig()), batch(0, 5, sampleTime), &res)
		require.Equal(t, 5, res.Floats)
		require.Equal(t, wantHint, hint.Load())
	}
}
