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

// Self is this process as a member of its cluster; *gossip.Node is one. Safe for concurrent use.
type Self interface {
	// Identity names whose samples are here: ring.Member.Identity.
	Identity() string
	// CheckWritable says why no samples are taken, nil when they are.
	CheckWritable() error
	// Forgotten returns the IDs of the forgotten members of the ring, as ring.Ring.Forgotten does.
	Forgotten() []string
	// Digest is that of the ring, and LocalState all that is known of the members. MergeRemoteState takes the LocalState of
	// another member.
	Digest() uint64
	LocalState() []byte
	MergeRemoteState(state []byte)
}

// targetKey is the metadata in which a caller names whose samples it means.
const targetKey = "duramen-meant"

// withTarget adds to the metadata of a call whom it is for; "" is whoever answers.
func withTarget(ctx context.Context, identity string) context.Context {
	if identity == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, targetKey, identity)
}

// checkTarget refuses a caller who takes this ingester for another one, or for itself with another disk or in another zone.
// Addresses pass from one member to another: an answer would lack what only the other one has, and a sample would be in a
// zone that has a copy already. The status is one that clients take for "away".
func checkTarget(ctx context.Context, self Self) error {
	if self == nil {
		return nil
	}
	if meant := metadata.ValueFromIncomingContext(ctx, targetKey); len(meant) > 0 && meant[0] != self.Identity() {
		return status.Errorf(codes.FailedPrecondition, "here is storage %s, not %s", self.Identity(), meant[0])
	}
	return nil
}

const (
	// forgottenKind marks a frame of a push stream that lists the forgotten members. The list
	// applies to all following responses. See ../docs/push-protocol.md.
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

// MembersMethod is the full name of the call by which two members exchange what they know of all: a frame each way. It
// belongs to no tenant.
const MembersMethod = "/" + membersService + "/" + exchangeName

// RegisterMembers serves the call for a member.
func RegisterMembers(r grpc.ServiceRegistrar, self Self) {
	grpcpool.RegisterExchange(r, membersService, exchangeName, func(_ context.Context, theirs []byte) ([]byte, error) {
		self.MergeRemoteState(theirs) // first: it may say something of this member that it does not know
		return self.LocalState(), nil
	})
}

// ExchangeMembers gives the member at address what is known here of all members, and returns what it knows: both as
// Self.LocalState. It may be any member, for what it says is checked to be of the same cluster.
func ExchangeMembers(ctx context.Context, conns *grpcpool.Pool, address string, ours []byte) ([]byte, error) {
	theirs, err := conns.Exchange(ctx, address, MembersMethod, ours)
	if err != nil {
		return nil, fmt.Errorf("exchange members with %s: %w", address, plain(err))
	}
	return theirs, nil
}
