package selfmonitoring

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

// stalledStore ignores contexts, like a write path that waits for a mutex.
type stalledStore struct {
	release chan struct{}
	commits atomic.Int32
}

type stalledAppender struct {
	storage.Appender

	store *stalledStore
}

var errCommitted = errors.New("committed")

func (s *stalledStore) Appender(context.Context) storage.Appender { return stalledAppender{store: s} }
func (stalledAppender) Rollback() error                           { return nil }

func (a stalledAppender) Commit() error {
	a.store.commits.Add(1)
	<-a.store.release
	return errCommitted
}

func TestCommitGateAbandonsStalledCommits(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := &stalledStore{release: make(chan struct{})}
		gate := NewCommitGate()
		defer gate.Wait()
		commit := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return gate.Wrap(store).Appender(ctx).Commit()
		}

		for range 3 {
			require.Equal(t, errkind.Unavailable, errkind.Of(commit()))
		}
		require.EqualValues(t, 1, store.commits.Load(), "only one goroutine is held")
		close(store.release)
		require.ErrorIs(t, commit(), errCommitted)
	})
}
