package split

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
)

const methodEvaluate = "Evaluate"

var errUnreachable = errors.New("querier is unreachable")

func service() seriesrpc.Service {
	return seriesrpc.Service{Name: "duramen.QueryPieces", Unreachable: errUnreachable}
}

// RingSource returns the current snapshot of the ring.
type RingSource interface{ Ring() *ring.Ring }

// Peers sends pieces to the queriers of a ring. It is safe for concurrent use.
type Peers struct {
	self   string
	rings  RingSource
	conns  *grpcpool.Pool
	client *seriesrpc.Client
}

// NewPeers returns the Peers of the member with the instance ID self. The caller remains the owner of conns.
func NewPeers(self string, rings RingSource, conns *grpcpool.Pool) *Peers {
	// The metrics of a Splitter already count the calls.
	return &Peers{self: self, rings: rings, conns: conns, client: seriesrpc.NewClient(service(), conns, "", nil)}
}

// available returns the queriers that can evaluate pieces, which may include this process. p may be nil.
func (p *Peers) available() []ring.Member {
	if p == nil {
		return nil
	}
	return slices.DeleteFunc(p.rings.Ring().Members(ring.RoleQuerier), func(m ring.Member) bool {
		return p.conns.Failing(m.Address)
	})
}

func (p *Peers) isSelf(m ring.Member) bool { return m.ID == p.self }

// open returns when m has evaluated the piece. The caller must read the Response from the call.
func (p *Peers) open(ctx context.Context, m ring.Member, r *Request) (*seriesrpc.Call, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, tenant.MetadataKey, r.Tenants[0])
	return p.client.Open(ctx, m.Address, methodEvaluate, r)
}

// Register makes a gRPC server evaluate the pieces of other members. The server must use rpcframe.Codec.
func Register(server grpc.ServiceRegistrar, evaluate Evaluator, log *slog.Logger) {
	handle := func(ctx context.Context, call *seriesrpc.ServerCall) error {
		var request Request
		if err := call.DecodeRequest(&request); err != nil {
			return err
		}
		return evaluate(ctx, &request, func(r *Response) error { return call.SendValue(seriesrpc.Opened{}, r) })
	}
	seriesrpc.NewServer(service(), log, "", nil).Register(server, map[string]seriesrpc.Handler{methodEvaluate: handle})
}
