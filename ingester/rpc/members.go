package rpc

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
)

// Self admits the requests to the ingester of this process. See membership.Disk for the methods other
// than Identity. Implementations must be safe for concurrent use.
type Self interface {
	// Identity returns the ring.Member.Identity of this ingester.
	Identity() string
	CheckRead() (epoch, generation uint64, _ error)
	CheckWrite(epoch uint64) error
	Committed() error
}

// Table is the local copy of the ring. It is implemented by *gossip.Node.
type Table interface {
	// LocalState returns the encoded ring table.
	LocalState() []byte
	// MergeRemoteState merges the LocalState of another member.
	MergeRemoteState(state []byte)
}

// targetKey is the gRPC metadata key that identifies the ingester for which a call is intended. The
// value consists of a disk ID, an instance ID and a zone. If a different ingester now has that
// network address, it rejects the call.
const targetKey = "duramen-meant"

// withTarget adds the ID of the intended ingester to the outgoing gRPC metadata, so that a
// different ingester at the same address rejects the call. The ID is the value of
// ring.Member.Identity, or "" to accept any ingester.
func withTarget(ctx context.Context, identity string) context.Context {
	if identity == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, targetKey, identity)
}

// checkTarget rejects a call that expects a different instance ID, disk or zone than this ingester
// has. Addresses can move between ingesters. A misdirected query would miss samples, and a
// misdirected write could put two replicas in one zone. Clients treat the returned status as an
// unreachable ingester.
func checkTarget(ctx context.Context, self Self) error {
	if self == nil {
		return nil
	}
	if target := metadata.ValueFromIncomingContext(ctx, targetKey); len(target) > 0 && target[0] != self.Identity() {
		return status.Errorf(codes.FailedPrecondition,
			"wrong ingester: this is storage %s, but the request is for storage %s", self.Identity(), target[0])
	}
	return nil
}

const membersService, exchangeName = "duramen.Members", "Exchange"

// MembersMethod is the full name of the gRPC method with which two instances exchange their lists
// of ring members. Each side sends one message. The call carries no tenant ID.
const MembersMethod = "/" + membersService + "/" + exchangeName

// RegisterMembers registers the gRPC handler with which two processes exchange their lists of ring
// members. The handler merges the remote list into the local list, which the "self" argument
// provides, and responds with the result.
func RegisterMembers(r grpc.ServiceRegistrar, self Table) {
	grpcpool.RegisterExchange(r, membersService, exchangeName, func(_ context.Context, remote []byte) ([]byte, error) {
		self.MergeRemoteState(remote) // Merge first, because the remote table may change this member's own entry.
		return self.LocalState(), nil
	})
}

// ExchangeMembers sends the local list of ring members to the member at address, and returns that
// member's list. Both lists use the encoding of Table.LocalState. The responder's identity is not
// checked here, because a list from another cluster is rejected later, when it is merged.
func ExchangeMembers(ctx context.Context, conns *grpcpool.Pool, address string, local []byte) ([]byte, error) {
	remote, err := conns.Exchange(ctx, address, MembersMethod, local)
	if err != nil {
		return nil, fmt.Errorf("failed to exchange the list of ring members with %s: %w",
			address, simplifyGRPCError(err))
	}
	return remote, nil
}
