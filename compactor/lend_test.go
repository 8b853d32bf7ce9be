package compactor

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/poll"
)

// newLendingPair returns the owner of tenant "acme", which has no workers, and a running peer. setup
// configures the peer.
func newLendingPair(t *testing.T, setup func(peer *fixture)) (owner, peer *fixture) {
	bkt := bucket.NewInMemory()
	owner, peer = newRollupFixture(t, bkt), newRollupFixture(t, bkt)
	owner.cfg.Concurrency = 0
	peer.opts.Writer = "compactor/peer"
	peer.fakeCluster.move("acme", true)
	setup(peer)

	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(append(grpcpool.ServerOptions(insecure.NewCredentials()), grpc.WaitForHandlers(true))...)
	peer.Register(server, "peer")
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	peer.start()
	poll.Until(t, func() bool { return peer.runner.idleWorkers[rangePool].Load() == 1 },
		time.Minute, 5*time.Millisecond)

	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: 10 * time.Second}, nil,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conns.Close()) })
	address := listener.Addr().String()
	owner.opts.Conns = conns
	owner.opts.Peers = func() []lending.Peer { return []lending.Peer{{ID: "peer", Address: address}} }
	return owner, peer
}

// startLentJob plans one job and assigns it to the peer.
func (w *fixture) startLentJob() (*jobRun, pool) {
	w.ship("acme", 3, 5, weeksAgo(3))
	_, err := w.Run(w.t.Context(), "acme", false)
	require.NoError(w.t, err)
	p := poolOf(&w.tenants.track("acme").jobs[0])
	var loan *lending.Loan
	poll.Until(w.t, func() bool { loan = w.runner.lender.reserve(w.t.Context(), p); return loan != nil },
		time.Minute, 5*time.Millisecond)
	w.t.Cleanup(loan.Close)
	a, _, _ := w.tenants.take(w.now(), p, loan)
	require.NotNil(w.t, a)
	return a, p
}

func TestPeerMergesBlocksAndBuildsRollups(t *testing.T) {
	owner, _ := newLendingPair(t, func(*fixture) {})
	owner.ship("acme", 3, 5, weeksAgo(3))
	owner.start()
	_, err := owner.Run(t.Context(), "acme", true)
	require.NoError(t, err)

	require.Len(t, owner.manifest("acme").Rollups, 1)
	require.EqualValues(t, 5*120, owner.check("acme"))
	require.Equal(t, "compactor/peer", owner.manifest("acme").Blocks[0].Writer)
	require.EqualValues(t, 2, testutil.ToFloat64(owner.metrics.lentJobs.WithLabelValues(loanDone)))
}

func TestPeerSplitsBlocks(t *testing.T) {
	owner, _ := newLendingPair(t, func(*fixture) {})
	owner.cfg.ShardSeries = 3
	a, _ := owner.startLentJob()
	require.NoError(t, owner.runner.runJob(t.Context(), a))
	require.Equal(t, "compactor/peer", owner.manifest("acme").Blocks[1].Writer)
	require.EqualValues(t, 5*120, owner.check("acme"))
}

func TestLentJobReportsProgressAndCanBeStopped(t *testing.T) {
	canceled := make(chan struct{})
	owner, _ := newLendingPair(t, func(peer *fixture) {
		peer.runner.merge = func(ctx context.Context, _ string, _ merge.Job, p *merge.Progress) (*merge.Result, error) {
			p.AddRead(7)
			<-ctx.Done()
			close(canceled)
			return nil, ctx.Err()
		}
	})
	a, p := owner.startLentJob()
	result := make(chan error, 1)
	go func() { result <- owner.runner.runJob(t.Context(), a) }()
	poll.Until(t, func() bool { return owner.status("acme").Running[0].Progress.BytesRead == 7 },
		time.Minute, 5*time.Millisecond)
	require.Equal(t, "peer", owner.status("acme").Running[0].Peer)
	require.Nil(t, owner.runner.lender.reserve(t.Context(), p), "a busy peer must reject jobs")

	owner.Stop("acme")
	require.ErrorIs(t, <-result, errTenantDeleted)
	<-canceled
	require.Empty(t, owner.runner.lender.failedAt)
}

func TestJobThatFailsOnPeerIsRetriedLocally(t *testing.T) {
	for name, fail := range map[string]func(context.Context, *fixture, merge.Job) error{
		"panic": func(context.Context, *fixture, merge.Job) error { panic("bug") },
		"false corruption": func(_ context.Context, _ *fixture, job merge.Job) error {
			return &merge.CorruptInput{ULID: job.Inputs[0].ULID, Err: errors.New("bad memory")}
		},
		"shutdown": func(ctx context.Context, peer *fixture, _ merge.Job) error {
			peer.runner.borrowing.Drain()
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		t.Run(name, func(t *testing.T) {
			owner, _ := newLendingPair(t, func(peer *fixture) {
				peer.runner.merge = peer.merger.Merge
				peer.merger.setFault(func(ctx context.Context, _ string, j merge.Job) error {
					return fail(ctx, peer, j)
				})
			})
			a, p := owner.startLentJob()
			before := owner.manifest("acme")
			owner.runner.work(t.Context(), a)
			require.Equal(t, before, owner.manifest("acme"))
			require.Contains(t, owner.status("acme").LastError, "on compactor peer")
			require.Contains(t, owner.runner.lender.failedAt, "peer")
			require.Positive(t, testutil.ToFloat64(owner.metrics.lendingFailedAt))

			owner.clockSkew.Store(int64(firstRetry))
			require.False(t, owner.runner.hasBacklog(p))
			a, _, _ = owner.tenants.take(owner.now(), p, nil)
			owner.runner.work(t.Context(), a)
			require.EqualValues(t, 5*120, owner.check("acme"))
		})
	}
}

func TestPeerRejectsTaskWithUnknownField(t *testing.T) {
	owner, peer := newLendingPair(t, func(*fixture) {})
	a, _ := owner.startLentJob()
	newer := map[string]any{"Tenant": "acme", "Job": map[string]any{"Future": 1}}
	require.ErrorContains(t, a.loan.Run(t.Context(), newer, &taskResult{}, a.progress), "unknown field")
	require.Zero(t, testutil.ToFloat64(peer.metrics.borrowedJobs))
}

func TestOwnerRejectsOutputThatIsNotInItsBucket(t *testing.T) {
	owner, _ := newLendingPair(t, func(peer *fixture) {
		peer.runner.merge = func(
			ctx context.Context, id string, job merge.Job, p *merge.Progress,
		) (*merge.Result, error) {
			result, err := peer.runner.mergeBlocks(ctx, id, job, p)
			return result, errors.Join(err, block.Delete(ctx, peer.bkt, id, job.ULID))
		}
	})
	a, _ := owner.startLentJob()
	before := owner.manifest("acme")
	require.Equal(t, outcomeUnavailable, classify(t.Context(), owner.runner.runJob(t.Context(), a)))
	require.Equal(t, before, owner.manifest("acme"))
	require.Contains(t, owner.runner.lender.failedAt, "peer")
}

func TestLentJobIsNotCommittedAfterOwnershipChange(t *testing.T) {
	var owner *fixture
	owner, _ = newLendingPair(t, func(peer *fixture) {
		peer.runner.merge = func(
			ctx context.Context, id string, job merge.Job, p *merge.Progress,
		) (*merge.Result, error) {
			owner.fakeCluster.move(id, true)
			return peer.runner.mergeBlocks(ctx, id, job, p)
		}
	})
	a, _ := owner.startLentJob()
	before := owner.manifest("acme")
	require.ErrorIs(t, owner.runner.runJob(t.Context(), a), errNotOwner)
	require.Equal(t, before, owner.manifest("acme"))
}

func TestPeerGetsOnlyJobsThatFitItsMemory(t *testing.T) {
	var pressure atomic.Int64
	owner, _ := newLendingPair(t, func(peer *fixture) {
		peer.opts.MemoryBytes = 1 << 30
		peer.opts.Pressure = func() memory.Pressure { return memory.Pressure(pressure.Load()) }
	})
	pressure.Store(int64(memory.HighPressure))
	require.Nil(t, owner.runner.lender.reserve(t.Context(), rangePool))
	pressure.Store(int64(memory.NoPressure))

	small, p := owner.startLentJob()
	require.Positive(t, small.job.EstimatedSeries)
	state := owner.tenants.track("acme")
	clear(state.running)
	state.jobs = state.jobs[:1]
	state.jobs[0].EstimatedSeries = 1_000_000
	lent, _, _ := owner.tenants.take(owner.now(), p, small.loan)
	require.Nil(t, lent)
	local, _, _ := owner.tenants.take(owner.now(), p, nil)
	require.NotNil(t, local)
}

func TestOwnerRejectsRollupThatIsNotInItsBucket(t *testing.T) {
	owner, _ := newLendingPair(t, func(*fixture) {})
	a, _ := owner.startLentJob()
	owner.runner.work(t.Context(), a)
	a.loan.Close()
	var loan *lending.Loan
	poll.Until(t, func() bool { loan = owner.runner.lender.reserve(t.Context(), otherPool); return loan != nil },
		time.Minute, 5*time.Millisecond)
	defer loan.Close()
	a, _, _ = owner.tenants.take(owner.now(), otherPool, loan)

	owner.Compactor.bkt = bucket.NewInMemory()
	require.ErrorContains(t, owner.runner.runJob(t.Context(), a), "have 0 and 0 bytes")
	require.Empty(t, owner.manifest("acme").Rollups)
}
