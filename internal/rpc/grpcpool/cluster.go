package grpcpool

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/version"
)

// clusterKey is the gRPC metadata key of the caller's version.ClusterTag.
const clusterKey = "duramen-cluster"

// sendCluster is a client interceptor that adds the cluster tag to each call.
func (p *Pool) sendCluster(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if p.Cluster != nil {
		ctx = metadata.AppendToOutgoingContext(ctx, clusterKey, p.Cluster())
	}
	return next(ctx, desc, conn, method, opts...)
}

// RejectOtherClusters returns a server interceptor that rejects the calls of a Pool with another protocol version
// or cluster ID. An address can move to another cluster, which often has the same instance IDs and tenants. The
// ID "" is unknown, and matches all others. tag returns the version.ClusterTag of this member.
func RejectOtherClusters(tag func() string) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		for _, caller := range metadata.ValueFromIncomingContext(stream.Context(), clusterKey) {
			if err := checkCaller(tag(), caller); err != nil {
				return err
			}
		}
		return next(srv, stream)
	}
}

func checkCaller(ownTag, callerTag string) error {
	if ownTag == callerTag {
		return nil
	}
	ownProtocol, own := version.ParseClusterTag(ownTag)
	switch protocol, caller := version.ParseClusterTag(callerTag); {
	case protocol != ownProtocol:
		return status.Error(codes.FailedPrecondition, "the member runs a release with another protocol version")
	case caller != "" && own != "":
		return status.Error(codes.FailedPrecondition, "the address now belongs to another cluster")
	}
	return nil
}
