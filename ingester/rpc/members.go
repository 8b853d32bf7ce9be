package rpc

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/rpcframe"
)

// Self is this process's membership in the ring, as implemented by *gossip.Node. Implementations
// must be safe for concurrent use.
type Self interface {
	// Identity returns the ring.Member.Identity of this ingester.
	Identity() string
	// CheckWritable returns an error if this ingester must not accept writes.
	CheckWritable() error
	// Forgotten returns the IDs of the forgotten members of the ring, as ring.Ring.Forgotten does.
	Forgotten() []string
	// Digest returns the ring.Ring.Digest of the current ring.
	Digest() uint64
	// LocalState returns the encoded ring table.
	LocalState() []byte
	// MergeRemoteState merges the LocalState of another member.
	MergeRemoteState(state []byte)
}

// targetKey is the gRPC metadata key under which a client sends the identity of the ingester that
// it expects.
const targetKey = "duramen-meant"

// withTarget adds the expected ingester identity to the outgoing metadata. An empty identity
// matches any ingester.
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
		return status.Errorf(codes.FailedPrecondition, "wrong ingester: this is storage %s, but the request is for storage %s", self.Identity(), target[0])
	}
	return nil
}

const (
	// forgottenKind marks a frame of a push stream that lists the members that were forgotten
	// (removed from the ring). The list applies to all following responses.
	forgottenKind = "forgotten"
	// forgottenSeparator separates the IDs. An instance ID contains no control characters.
	forgottenSeparator = '\n'
)

// forgottenFrame encodes a list of forgotten members. Its section number belongs to no section.
func forgottenFrame(ids []string) rpcframe.Frame {
	frame := rpcframe.AppendText(binary.AppendUvarint(nil, math.MaxUint64), forgottenKind)
	return append(frame, strings.Join(ids, string(forgottenSeparator))...)
}

const membersService, exchangeName = "duramen.Members", "Exchange"

// MembersMethod is the full name of the gRPC method with which two members exchange their ring
// tables. The call has one frame in each direction and no tenant.
const MembersMethod = "/" + membersService + "/" + exchangeName

// RegisterMembers registers the handler for MembersMethod, which exchanges ring tables with self.
func RegisterMembers(r grpc.ServiceRegistrar, self Self) {
	grpcpool.RegisterExchange(r, membersService, exchangeName, func(_ context.Context, remote []byte) ([]byte, error) {
		self.MergeRemoteState(remote) // Merge first, because the remote table may change this member's own entry.
		return self.LocalState(), nil
	})
}

// ExchangeMembers sends the local ring table to the member at address and returns that member's
// table. Both are in the format of Self.LocalState. The call does not check the member's identity,
// because merging verifies the cluster ID.
func ExchangeMembers(ctx context.Context, conns *grpcpool.Pool, address string, local []byte) ([]byte, error) {
	remote, err := conns.Exchange(ctx, address, MembersMethod, local)
	if err != nil {
		return nil, fmt.Errorf("exchange members with %s: %w", address, simplifyGRPCError(err))
	}
	return remote, nil
}
