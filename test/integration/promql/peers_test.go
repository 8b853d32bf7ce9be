package promql

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/ringtest"
)

// startPeers returns a ring of two queriers, because a single querier splits only the queries that exceed a
// limit. The stack's querier acts as both. It evaluates half of the pieces directly, and half through gRPC.
func (s *stack) startPeers(log *slog.Logger) *split.Peers {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(s.t, err)
	server := grpc.NewServer(grpcpool.ServerOptions(insecure.NewCredentials())...)
	split.Register(server, func(ctx context.Context, r *split.Request, deliver func(*split.Response) error) error {
		return s.querier.EvaluatePiece(ctx, r, deliver)
	}, log)
	go func() { _ = server.Serve(listener) }() // The test requires remote pieces, so it detects a failure.
	s.t.Cleanup(server.Stop)

	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, nil, log, nil)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { require.NoError(s.t, conns.Close()) })

	var entries []ring.Entry
	for _, id := range []string{"self", "other"} {
		entries = append(entries, ring.MemberEntry(ring.Member{
			ID: id, Address: listener.Addr().String(), Roles: []ring.Role{ring.RoleQuerier}, State: ring.Active,
			Reachable: true,
		}))
	}
	return split.NewPeers("self", fixedRing{ringtest.New(ring.Config{}, entries, time.Now())}, conns)
}

type fixedRing struct{ ring *ring.Ring }

func (r fixedRing) Ring() *ring.Ring { return r.ring }
