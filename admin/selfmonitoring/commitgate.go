package selfmonitoring

import (
	"context"
	"errors"
	"sync"

	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
)

// CommitGate keeps a stalled write path from blocking the evaluation of the built-in alerts. It
// makes Appender.Commit return when its context ends, even if the underlying write ignores the
// context.
//
// An alerting rule writes its state after every evaluation. If that write blocked on a deadlocked
// mutex, the alert about stalled writes would stay pending forever. The gate runs one commit at a
// time, so a deadlock blocks only one goroutine. It is safe for concurrent use.
type CommitGate struct {
	slot    chan struct{}
	commits sync.WaitGroup
}

// NewCommitGate returns a CommitGate, which lets a blocked Appender.Commit call return as soon as
// its context is canceled. The caller must call Wait after the last commit.
func NewCommitGate() *CommitGate { return &CommitGate{slot: make(chan struct{}, 1)} }

// Wrap returns an Appendable that forwards samples to the given one, but whose Commit can be
// interrupted. If the appender's context ends while the underlying commit is blocked, Commit
// returns an errkind.Unavailable error. The samples may still be stored later.
func (g *CommitGate) Wrap(next storage.Appendable) storage.Appendable {
	return gatedAppendable{g, next}
}

// Wait returns when no commit is running.
func (g *CommitGate) Wait() { g.commits.Wait() }

type gatedAppendable struct {
	gate *CommitGate
	next storage.Appendable
}

func (a gatedAppendable) Appender(ctx context.Context) storage.Appender {
	return gatedAppender{a.next.Appender(ctx), a.gate, ctx}
}

type gatedAppender struct {
	storage.Appender

	gate *CommitGate
	ctx  context.Context //nolint:containedctx // Commit takes no context.
}

func (a gatedAppender) Commit() error {
	select {
	case a.gate.slot <- struct{}{}:
	case <-a.ctx.Done():
		return errors.Join(a.abandoned(), a.Rollback())
	}

	done := make(chan error, 1)
	a.gate.commits.Go(func() {
		defer func() { <-a.gate.slot }()
		done <- a.Appender.Commit()
	})
	select {
	case err := <-done:
		return err
	case <-a.ctx.Done():
		return a.abandoned()
	}
}

func (a gatedAppender) abandoned() error {
	return errkind.New(errkind.Unavailable,
		"stopped waiting for the results of self-monitoring rules to be written: %w", context.Cause(a.ctx))
}
