package grpcpool

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// RegisterExchange registers a gRPC method whose request and response are each a single byte slice.
// Clients call the method with Pool.Exchange.
//
// The handle function serves each call and may keep the request bytes. Its context ends when the
// client stops waiting. If it returns an error, the client receives a gRPC error.
func RegisterExchange(
	r grpc.ServiceRegistrar, service, name string, handle func(ctx context.Context, request []byte) ([]byte, error),
) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: service, HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{
			StreamName: name, ServerStreams: true, ClientStreams: true,
			Handler: func(_ any, stream grpc.ServerStream) error {
				var request rpcframe.Frame
				if err := stream.RecvMsg(&request); err != nil {
					return err
				}
				response, err := handle(stream.Context(), request)
				if err != nil {
					return err
				}
				frame := rpcframe.Frame(response)
				return stream.SendMsg(&frame)
			},
		}},
	}, nil)
}

// Exchange sends one request to the peer at the given address and returns the response, which the
// caller owns. The method name has the form "/service/name", and the peer must have registered it
// with RegisterExchange. Exchange returns either an error from [Pool.Get] or a gRPC status error.
func (p *Pool) Exchange(ctx context.Context, address, method string, request []byte) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conn, err := p.Get(address)
	if err != nil {
		return nil, err
	}
	defer conn.Release()

	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	if err != nil {
		return nil, err
	}
	frame := rpcframe.Frame(request)
	if err = stream.SendMsg(&frame); err != nil && !errors.Is(err, io.EOF) { // After io.EOF, RecvMsg returns the cause.
		return nil, err
	}

	var response rpcframe.Frame
	err = stream.RecvMsg(&response)
	return response, err
}
