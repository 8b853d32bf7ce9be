package app

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/compactor/lending"
	"github.com/duramendb/duramen/ingester/rpc"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/grpcserver"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// buildGRPC builds the gRPC server and registers the services of this process's roles.
func (a *App) buildGRPC() (*service.Service, error) {
	keys, err := a.cfg.Memberlist.Keys()
	if err != nil {
		return nil, err
	}

	s, err := grpcserver.New(grpcserver.Config{
		Listen:           a.host.Listen,
		ListenAddress:    a.cfg.Server.GRPCListenAddress,
		TLS:              a.cfg.Server.GRPCTLS,
		ClusterKeys:      keys,
		ShutdownTimeout:  a.cfg.Server.ShutdownTimeout,
		LongLivedMethods: []string{rpc.PushMethod, rpc.PushInOrderMethod, lending.Method},
		Interceptors: []grpc.StreamServerInterceptor{
			grpcpool.RejectOtherClusters(a.ring.ClusterTag), requireStreamTenant, tracedStream(a.tracing),
		},
	}, a.logger("grpc"), a.reg)
	if err != nil {
		return nil, err
	}
	a.grpc = s

	if a.storeGatewayServer != nil {
		a.storeGatewayServer.Register(s.GRPC())
		s.OnStopped(a.storeGatewayServer.Wait)
	}
	a.members.Register(s.GRPC())
	if a.cfg.hasRole(roleQuerier) {
		split.Register(s.GRPC(), a.querier.EvaluatePiece, a.logger("querier"))
	}
	if a.compactor != nil {
		s.OnDrain(a.compactor.Register(s.GRPC(), a.instanceID))
	}
	if a.ingester != nil {
		a.registerIngester(s)
	}
	return s.Service(), nil
}

// requireStreamTenant is an interceptor that rejects calls without a tenant ID. It exempts push
// streams, which carry many tenants, and the control requests between ring members.
func requireStreamTenant(
	srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler,
) error {
	switch info.FullMethod {
	case rpc.PushMethod, rpc.PushInOrderMethod, rpc.MembersMethod, memberrpc.GRPCMethod, lending.Method:
		return next(srv, stream)
	}
	return tenant.StreamInterceptor(srv, stream, info, next)
}

// tracedStream returns an interceptor that continues the caller's trace in a server span.
func tracedStream(p *tracing.Provider) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
		ctx, span := p.ContinueCall(stream.Context(), info.FullMethod)
		if !span.Recording() {
			return next(srv, stream)
		}
		span.String("rpc.system", "grpc")
		if id, err := tenant.FromContext(ctx); err == nil {
			span.String("tenant", id)
		}
		err := next(srv, tenant.WithStreamContext(ctx, stream))
		if err != nil && !errors.Is(ctx.Err(), context.Canceled) {
			span.FailBecause(status.Convert(err).Message())
		}
		span.End()
		return err
	}
}
