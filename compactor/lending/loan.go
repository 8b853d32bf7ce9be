package lending

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"

	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/ring"
)

var (
	// ErrBusy means that the peer has no idle worker, or no memory.
	ErrBusy = errors.New("all workers are busy")

	errSilent = errors.New("no response within the timeout")
)

// Peer is another compactor.
type Peer struct{ ID, Address string }

// Peers returns the running compactors other than self.
func Peers(r *ring.Ring, self string) (peers []Peer) {
	for _, m := range r.Members(ring.RoleCompactor) {
		if m.ID != self {
			peers = append(peers, Peer{ID: m.ID, Address: m.Address})
		}
	}
	return peers
}

// Loan is a reserved worker of a peer. It runs at most one task.
type Loan struct {
	Peer Peer
	// MemoryBytes is the memory that the worker has for a task. The lender must not send a larger task.
	MemoryBytes int64

	conn   *grpcpool.Conn
	stream grpc.ClientStream
	cancel context.CancelFunc
}

// Reserve reserves an idle worker in one of the peer's worker pools. The caller must close the Loan.
func Reserve(ctx context.Context, conns *grpcpool.Pool, peer Peer, pool int) (*Loan, error) {
	conn, err := conns.Open(peer.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	l := &Loan{Peer: peer, conn: conn, cancel: cancel}
	defer time.AfterFunc(reserveTimeout, cancel).Stop()

	var r report
	l.stream, err = conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, Method)
	if err == nil {
		r, err = l.exchange(request{Member: peer.ID, Pool: pool})
	}
	if err == nil && r.Busy {
		err = ErrBusy
	}
	if err != nil {
		l.Close()
		return nil, err
	}
	l.MemoryBytes = r.MemoryBytes
	return l, nil
}

// Close cancels the task if it is still running, and releases the worker.
func (l *Loan) Close() {
	l.cancel()
	l.conn.Release()
}

// Run sends the task, copies its progress, and decodes its result. An error of the task keeps only
// its text.
func (l *Loan) Run(ctx context.Context, task, result any, progress *merge.Progress) error {
	defer context.AfterFunc(ctx, l.cancel)()
	for r, err := l.exchange(task); ; r, err = l.exchange(nil) {
		switch {
		case err != nil:
			return err
		case r.Error != "":
			return errors.New(r.Error)
		case r.Result != nil:
			return decode(r.Result, result)
		}
		progress.Set(r.Progress)
	}
}

// exchange sends the message unless it is nil, and returns the next report.
func (l *Loan) exchange(message any) (r report, err error) {
	timeout := time.AfterFunc(silenceTimeout, l.cancel)
	if message != nil {
		err = send(l.stream, message)
	}
	if err == nil || errors.Is(err, io.EOF) { // After io.EOF, receiving returns the cause.
		err = receive(l.stream, &r)
	}
	if !timeout.Stop() {
		err = errSilent
	}
	return r, err
}
