package grpcpool

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// clusterKey is the gRPC metadata key of the caller's cluster ID.
const clusterKey = "duramen-cluster"

// sendCluster is a client interceptor that adds the cluster ID to each call.
func (p *Pool) sendCluster(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if p.Cluster != nil {
		ctx = metadata.AppendToOutgoingContext(ctx, clusterKey, p.Cluster())
	}
	return next(ctx, desc, conn, method, opts...)
}

// RejectOtherClusters returns a server interceptor that rejects the calls of a Pool with another cluster ID. An
// address can move to another cluster, which often has the same instance IDs and tenants. The ID "" is unknown,
// and matches all others.
func RejectOtherClusters(cluster func() string) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		for _, caller := range metadata.ValueFromIncomingContext(stream.Context(), clusterKey) {
			if own := cluster(); caller != own && caller != "" && own != "" {
				return status.Error(codes.FailedPrecondition, "the address now belongs to another cluster")
			}
		}
		return next(srv, stream)
	}
}
