// Package memberrpc calls one ring member, or all members that have a role. It carries small
// control requests, such as health reports, as JSON over a single gRPC method. It is not meant for
// samples; see ingester/rpc for the write and read paths.
//
// To add a call, declare a [Method] and register its handler with [Method.Handle]. [Method.Call] and
// [Method.CallAll] send requests. A call to the local instance does not use the network. Callers
// therefore work unchanged on a single node, which has no ring.
package memberrpc

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/ring"
)

const (
	// GRPCMethod is the full name of the gRPC method that carries all requests.
	GRPCMethod = "/" + grpcService + "/" + grpcName

	grpcService = "duramen.MemberRPC"
	grpcName    = "Call"

	// unsupportedPrefix starts the error for an unknown method.
	unsupportedPrefix = "this instance does not serve "

	// MaxResponseBytes is far above the size of a response about 10,000 tenants.
	MaxResponseBytes = 16 << 20
)

// Method is the name of an RPC between cluster members. In and Out are the types of its request and its
// response, which are encoded as JSON.
//
// A request that is a string is a tenant ID, unless the comment of the method states otherwise. Handlers do
// not check permissions. The calling instance must do that.
type Method[In, Out any] string

// None is the request or the response of a method that needs none.
type None = struct{}

// Request is the wire format of a call.
type Request struct {
	// Member is the ID of the intended recipient. The recipient verifies it, because an address can
	// be reassigned to another member.
	Member string          `json:"member"`
	Method string          `json:"method"`
	Body   json.RawMessage `json:"body"`
}

// handler serves an encoded request, and returns the response for encoding.
type handler func(ctx context.Context, body []byte) (any, error)

// RingSource returns the current snapshot of the ring.
type RingSource interface{ Ring() *ring.Ring }

// Node sends RPC requests to other cluster members, and serves their requests to this instance. It
// is safe for concurrent use once all handlers are registered.
type Node struct {
	self     string
	rings    RingSource // nil on a single node
	conns    *grpcpool.Pool
	handlers map[string]handler
}

// New returns the endpoint of the cluster member with the instance ID self.
func New(self string, rings RingSource, conns *grpcpool.Pool) *Node {
	return &Node{self: self, rings: rings, conns: conns, handlers: map[string]handler{}}
}

// NewStandalone returns a Node for a process that runs without a cluster. The Node has an empty
// instance ID and handles every call locally.
func NewStandalone() *Node { return New("", nil, nil) }

// Self returns the instance ID of this process, or "" if it runs without a cluster.
func (n *Node) Self() string { return n.self }

// Ring returns the current snapshot of the ring, or nil on a single node.
func (n *Node) Ring() *ring.Ring {
	if n.rings == nil {
		return nil
	}
	return n.rings.Ring()
}

// Handle makes n serve the method. It must be called before n sends or serves any request.
func (m Method[In, Out]) Handle(n *Node, serve func(context.Context, In) (Out, error)) {
	n.handlers[string(m)] = func(ctx context.Context, body []byte) (any, error) {
		var request In
		if err := json.Unmarshal(body, &request); err != nil {
			return nil, fmt.Errorf("decode the %s request: %w", m, err)
		}
		return serve(ctx, request)
	}
}

// Register makes the handlers available to other members through a gRPC server.
func (n *Node) Register(server grpc.ServiceRegistrar) {
	grpcpool.RegisterExchange(server, grpcService, grpcName, n.serveRemote)
}

// serveRemote decodes and serves the request of another member.
func (n *Node) serveRemote(ctx context.Context, body []byte) ([]byte, error) {
	var req Request
	if err := json.Unmarshal(body, &req); err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "decode member request: %s", err)
	}
	if req.Member != n.self {
		return nil, status.Errorf(codes.FailedPrecondition, "the address now belongs to member %s", n.self)
	}
	return n.serve(ctx, req.Method, req.Body)
}

// serve runs the local handler of a method and returns its response as JSON.
func (n *Node) serve(ctx context.Context, method string, body []byte) ([]byte, error) {
	serve, ok := n.handlers[method]
	if !ok {
		return nil, fmt.Errorf(unsupportedPrefix+"%s requests", method)
	}
	value, err := serve(ctx, body)
	if err != nil {
		return nil, err
	}
	return encodeResponse(method, value)
}

func encode(value any) ([]byte, error) {
	var buf bytes.Buffer
	encoder := json.NewEncoder(&buf)
	encoder.SetEscapeHTML(false) // Otherwise a tenant's text could grow to six times its size.
	err := encoder.Encode(value)
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n")), err
}

func encodeResponse(method string, value any) ([]byte, error) {
	body, err := encode(value)
	if err == nil && len(body) > MaxResponseBytes {
		err = fmt.Errorf("response to the %s request is too large: %d bytes, which is above the limit of %d",
			method, len(body), MaxResponseBytes)
	}
	return body, err
}
