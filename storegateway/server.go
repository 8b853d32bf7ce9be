// Package storegateway implements the store-gateway, which reads blocks from object storage on
// behalf of queriers. Server exposes a reader.Source over gRPC. Client implements reader.Source by
// distributing blocks over the servers. No server owns a block, so the client can fail over to any
// other server.
//
// The client never returns a partial result. An incomplete response causes a failover or an error
// that names the server. Package protocol/seriesrpc defines the protocol.
package storegateway

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

var errUnreachable = errors.New("unreachable")

func service() seriesrpc.Service {
	return seriesrpc.Service{
		Name:        "duramen.v3.StoreGateway",
		Unreachable: errUnreachable,
		Sentinel:    reader.ErrGone,
		Tier:        readcost.BlocksReady,
		NewChunk: func(encoding chunkenc.Encoding, data []byte) (chunkenc.Chunk, error) {
			if encoding == rollup.Encoding {
				return rollup.NewChunk(data), nil
			}
			return packchunk.FromData(encoding, data)
		},
	}
}

const (
	methodSelect = "Select"
	methodLabels = "Labels" // Returns the values of a label, or all label names if the request has no label name.
)

// request is the JSON body of a series or label query that is sent to a store-gateway. The tenant
// ID is sent separately, in the gRPC metadata.
type request struct {
	// Blocks are the manifest entries of the blocks to read, without their Sources.
	Blocks []manifest.Block `json:"blocks"`
	// MinTime and MaxTime are both inclusive, in milliseconds since the Unix epoch.
	MinTime     int64                 `json:"min_time"`
	MaxTime     int64                 `json:"max_time"`
	Matchers    []ingesterapi.Matcher `json:"matchers,omitempty"`
	SelectHints *storage.SelectHints  `json:"select_hints,omitempty"`
	LabelHints  *storage.LabelHints   `json:"label_hints,omitempty"`
	LabelName   []byte                `json:"label_name,omitempty"`
}

// validate checks that a read request to the store-gateway names at least one block, and no block
// twice. It returns the request's parsed label matchers.
func (r *request) validate() ([]*labels.Matcher, error) {
	if len(r.Blocks) == 0 {
		return nil, errkind.New(errkind.Invalid,
			"store-gateway request contains no blocks; it must list at least one block to read")
	}
	seen := make(map[ulid.ULID]struct{}, len(r.Blocks))
	for _, b := range r.Blocks {
		if _, twice := seen[b.ULID]; twice {
			return nil, errkind.New(errkind.Invalid, "request contains block %s twice", b.ULID)
		}
		seen[b.ULID] = struct{}{}
	}
	matchers, err := ingesterapi.ParseMatchers(r.Matchers)
	return matchers, errkind.Wrap(errkind.Invalid, err)
}

// Server serves the blocks of a reader.Source to queriers over gRPC. It is safe for concurrent use.
type Server struct {
	rpc    *seriesrpc.Server
	source reader.Source
	now    func() time.Time

	mu    sync.Mutex
	calls map[*Call]struct{}
}

// NewServer returns a Server that reads from source. It starts no goroutines. The caller must
// register it with a gRPC server that uses rpcframe.Codec and has an interceptor that puts the
// tenant ID into the context.
func NewServer(source reader.Source, now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *Server {
	return &Server{
		rpc:    seriesrpc.NewServer(service(), log, "duramen_storegateway_", reg),
		source: source,
		now:    now,
		calls:  map[*Call]struct{}{},
	}
}

// Wait blocks until all goroutines started by RPC handlers have exited. Call it after the gRPC
// server has stopped.
func (s *Server) Wait() { s.rpc.Wait() }

// Register registers the store-gateway service with r.
func (s *Server) Register(r grpc.ServiceRegistrar) {
	s.rpc.Register(r, map[string]seriesrpc.Handler{
		methodSelect: s.newHandler(methodSelect, func(
			ctx context.Context, a *seriesrpc.ServerCall, r *request, session reader.Session,
			matchers []*labels.Matcher,
		) error {
			sets, err := session.Select(ctx, r.SelectHints, matchers...)
			if err != nil {
				return err
			}
			prefetcher, _ := session.(seriesrpc.Prefetcher)
			return a.SendSeries(ctx, seriesrpc.Opened{}, sets, prefetcher)
		}),
		methodLabels: s.newHandler(methodLabels, func(
			ctx context.Context, a *seriesrpc.ServerCall, r *request, session reader.Session,
			matchers []*labels.Matcher,
		) (err error) {
			var found []string
			if len(r.LabelName) > 0 {
				found, err = session.LabelValues(ctx, string(r.LabelName), r.LabelHints, matchers...)
			} else {
				found, err = session.LabelNames(ctx, r.LabelHints, matchers...)
			}
			if err != nil {
				return err
			}
			return a.SendValue(seriesrpc.Opened{}, found)
		}),
	})
}

// newHandler returns the gRPC handler for one store-gateway method. The handler validates the
// request, opens the requested blocks for reading, and calls the respond function to send the
// result.
func (s *Server) newHandler(
	method string,
	respond func(context.Context, *seriesrpc.ServerCall, *request, reader.Session, []*labels.Matcher) error,
) seriesrpc.Handler {
	return func(ctx context.Context, a *seriesrpc.ServerCall) error {
		id, err := tenant.FromContext(ctx)
		if err != nil {
			return err
		}

		var r request
		if err := a.DecodeRequest(&r); err != nil {
			return err
		}
		matchers, err := r.validate()
		if err != nil {
			return err
		}

		defer s.trackCall(id, method, len(r.Blocks))()
		session := s.source.Session(id, r.Blocks, r.MinTime, r.MaxTime)
		err = respond(ctx, a, &r, session, matchers)
		return errors.Join(err, session.Close())
	}
}

// Call describes an in-flight request to the store-gateway.
type Call struct {
	Tenant    string    `json:"tenant"`
	Method    string    `json:"method"`
	Blocks    int       `json:"blocks"`
	StartedAt time.Time `json:"started_at"`
}

// Calls returns the in-flight requests, oldest first.
func (s *Server) Calls() []Call {
	s.mu.Lock()
	defer s.mu.Unlock()
	calls := make([]Call, 0, len(s.calls))
	for c := range s.calls {
		calls = append(calls, *c)
	}
	slices.SortFunc(calls, func(a, b Call) int {
		return cmp.Or(a.StartedAt.Compare(b.StartedAt), cmp.Compare(a.Tenant, b.Tenant), a.Blocks-b.Blocks)
	})
	return calls
}

// trackCall records an in-flight request and returns a function that removes the record.
func (s *Server) trackCall(tenantID, method string, blocks int) func() {
	c := &Call{Tenant: tenantID, Method: method, Blocks: blocks, StartedAt: s.now()}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls[c] = struct{}{}
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.calls, c)
	}
}
