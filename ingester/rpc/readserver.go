package rpc

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

const (
	// readBytes is the maximum memory of one read from another process.
	readBytes = 512 << 10
	// stallTimeout is how long a querier may stop reading a response before the call fails. The
	// limit is needed because an open call blocks the tenant's head compaction.
	stallTimeout = time.Minute
)

// ReadServer serves queries from other processes against an ingester. It is safe for concurrent
// use.
type ReadServer struct {
	rpc       *seriesrpc.Server
	ingester  *LocalReader
	readSlots *admission.Semaphore
	self      Self // nil if the ingester is not in a cluster
	rejected  prometheus.Counter
}

// NewReadServer returns a ReadServer that serves queries from the given ingester's data. It starts
// no goroutines. memoryBytes determines the number of concurrent reads.
//
// The self argument identifies this ingester in the ring, so that the server can reject calls meant
// for a different ingester. Pass nil outside of a cluster.
//
// The ReadServer must be registered with a gRPC server that uses the rpcframe codec. That gRPC
// server also needs an interceptor that puts the tenant ID into the context.
func NewReadServer(
	ingester Readable, self Self, memoryBytes int64, log *slog.Logger, reg prometheus.Registerer,
) *ReadServer {
	const prefix = "duramen_ingester_server_read_"
	s := &ReadServer{
		rpc: seriesrpc.NewServer(readService(), log, prefix, reg), ingester: NewLocalReader(Admitted(ingester, self)),
		readSlots: newReadSlots(int(memoryBytes/readBytes), promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: prefix + "calls_in_flight",
			Help: "Number of read requests from other processes that the ingester is serving.",
		})),
		self: self,
		rejected: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: prefix + "rejected_total",
			Help: "Total number of read requests rejected because the ingester reached its overall or per-tenant " +
				"concurrency limit.",
		}),
	}
	s.rpc.StallTimeout = stallTimeout
	return s
}

// readRetryAfter is the retry delay suggested for a read that exceeds the concurrency limit. Reads
// usually finish within seconds.
const readRetryAfter = time.Second

var errTooManyReads = errors.New("too many concurrent reads on the ingester, overall or for this tenant")

// newReadSlots returns a semaphore that allows limit concurrent reads, of which one tenant may use
// three quarters.
func newReadSlots(limit int, held prometheus.Gauge) *admission.Semaphore {
	return admission.New(admission.Config{Capacity: int64(limit), TenantCapacity: int64(limit - limit/4), Held: held})
}

// Wait blocks until all goroutines started by read calls have finished. Call it after the gRPC
// server has stopped.
func (s *ReadServer) Wait() { s.rpc.Wait() }

// readCall holds the state of one gRPC request that reads data from this ingester.
type readCall struct {
	*seriesrpc.ServerCall
	readRequest

	tenant string
	sets   [][]*labels.Matcher
	first  []*labels.Matcher // the first element of sets, if any
}

// Register registers the ingester read service with r.
func (s *ReadServer) Register(r grpc.ServiceRegistrar) {
	l := s.ingester
	s.rpc.Register(r, map[string]seriesrpc.Handler{
		methodPlan: s.handler(func(ctx context.Context, r *readCall) error {
			held, err := l.Plan(ctx, r.tenant, r.Pinned, r.MinTime, r.MaxTime)
			return s.reply(r, held, nil, err)
		}),
		methodSelect: s.handler(func(ctx context.Context, r *readCall) error {
			if err := r.AwaitStart(); err != nil {
				return err
			}
			found, err := l.SelectWithDigest(
				ctx, r.tenant, r.Pinned, r.MinTime, r.MaxTime, r.Digest, r.SelectHints, r.first...)
			if err != nil {
				return err
			}
			defer found.Close()
			opened := seriesrpc.Opened{Held: found.Held, Digest: found.Digest}
			return r.SendSeries(ctx, opened, []storage.ChunkSeriesSet{found.Series}, nil)
		}),
		methodLabelValues: s.handler(func(ctx context.Context, r *readCall) error {
			values, held, err := l.LabelValues(
				ctx, r.tenant, r.Pinned, r.MinTime, r.MaxTime, string(r.Name), r.LabelHints, r.first...)
			return s.reply(r, held, values, err)
		}),
		methodLabelNames: s.handler(func(ctx context.Context, r *readCall) error {
			names, held, err := l.LabelNames(ctx, r.tenant, r.Pinned, r.MinTime, r.MaxTime, r.LabelHints, r.first...)
			return s.reply(r, held, names, err)
		}),
		methodExemplars: s.handler(func(ctx context.Context, r *readCall) error {
			found, err := l.Exemplars(ctx, r.tenant, r.MinTime, r.MaxTime, r.sets...)
			return s.reply(r, ingesterapi.Coverage{}, exemplarsToWire(found), err)
		}),
		methodMetadata: s.handler(func(ctx context.Context, r *readCall) error {
			found, err := l.Metadata(ctx, r.tenant, string(r.Name))
			return s.reply(r, ingesterapi.Coverage{}, found, err)
		}),
		methodHeadStats: s.handler(func(ctx context.Context, r *readCall) error {
			if r.Limit < 0 {
				return errkind.New(errkind.Invalid, "invalid head stats limit %d: must not be negative", r.Limit)
			}
			stats, err := l.HeadStats(ctx, r.tenant, r.Limit)
			return s.reply(r, ingesterapi.Coverage{}, stats, err)
		}),
		methodUserStats: s.handler(func(ctx context.Context, r *readCall) error {
			stats, err := l.UserStats(ctx, r.tenant)
			return s.reply(r, ingesterapi.Coverage{}, stats, err)
		}),
		methodCardinality: s.handler(func(ctx context.Context, r *readCall) error {
			found, err := l.Cardinality(ctx, r.tenant, r.Names, r.Limit, r.first...)
			return s.reply(r, ingesterapi.Coverage{}, found, err)
		}),
		methodTenants: s.listTenants,
	})
}

// listTenants serves the method Tenants. It needs no read slot, because each querier sends one such
// call at a time. A rejection would also affect tenants that this ingester does not hold.
func (s *ReadServer) listTenants(ctx context.Context, call *seriesrpc.ServerCall) error {
	if err := checkTarget(ctx, s.self); err != nil {
		return err
	}
	var since ingesterapi.TenantListVersion
	if err := call.DecodeRequest(&since); err != nil {
		return err
	}
	list, unlisted, err := s.ingester.Tenants(ctx, since)
	if err != nil {
		return err
	}
	return call.SendValue(seriesrpc.Opened{Held: unlisted}, list)
}

// handler returns the RPC handler for one of the ingester's read methods. The handler checks the
// tenant ID, verifies that the call is meant for this ingester, enforces the concurrency limit, and
// decodes the request. It then calls the "work" callback.
func (s *ReadServer) handler(work func(context.Context, *readCall) error) seriesrpc.Handler {
	return func(ctx context.Context, a *seriesrpc.ServerCall) (err error) {
		r := &readCall{ServerCall: a}
		if r.tenant, err = tenant.FromContext(ctx); err != nil {
			return err
		}
		if err := checkTarget(ctx, s.self); err != nil {
			return err
		}

		release, ok := s.readSlots.TryAcquire(admission.Request{Tenant: r.tenant, Weight: 1})
		if !ok {
			s.rejected.Inc()
			return &errkind.Error{Kind: errkind.Limited, RetryAfter: readRetryAfter, Err: errTooManyReads}
		}
		defer release()

		if err := a.DecodeRequest(&r.readRequest); err != nil {
			return err
		}
		if r.sets, r.first, err = r.matchers(); err != nil {
			return err
		}

		ctx, cancel := ingesterapi.WithReadCancel(ctx)
		defer cancel(nil)
		err = work(ctx, r)
		if cause := context.Cause(ctx); err != nil && errors.Is(cause, ingesterapi.ErrReadCanceled) {
			// Return a gRPC status, because a stalled client would not receive an error frame.
			return status.Error(codes.Unavailable, cause.Error())
		}
		return err
	}
}

// reply sends the given value to the client as the response to a read call. If err is not nil,
// reply sends nothing and returns err.
func (s *ReadServer) reply(r *readCall, held ingesterapi.Coverage, value any, err error) error {
	if err != nil {
		return err
	}
	return r.SendValue(seriesrpc.Opened{Held: held}, value)
}
