package rpc

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"google.golang.org/grpc/metadata"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/protocol/chunkdigest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// readService describes the gRPC service for reading from ingesters.
func readService() seriesrpc.Service {
	return seriesrpc.Service{
		Name: "duramen.v4.IngesterRead", Unreachable: ingesterapi.ErrUnreachable, Tier: readcost.Ingesters,
		ReusesStreams: true,
	}
}

// seriesHintFunc is the value of storage.SelectHints.Func for queries that need only labels and no
// chunks.
const seriesHintFunc = "series"

// ReadClient queries ingesters in other processes over gRPC. It is safe for concurrent use.
type ReadClient struct{ rpc *seriesrpc.Client }

// NewReadClient returns a ReadClient that uses the connections in conns. It starts no goroutines
// and does not need to be closed.
func NewReadClient(conns *grpcpool.Pool, reg prometheus.Registerer) *ReadClient {
	return &ReadClient{seriesrpc.NewClient(readService(), conns, "duramen_ingester_client_read_", reg)}
}

// Reader returns a client for querying the ingester at address. The client connects on first use.
//
// The identity argument names the expected ingester and its disk (see ring.Member.Identity), or is
// "" to accept any ingester. An ingester that does not match is treated as unreachable. Otherwise,
// an ingester that has just restarted with an empty disk could return incomplete results.
func (c *ReadClient) Reader(address, identity string) *Reader {
	return &Reader{rpc: c.rpc, address: address, identity: identity}
}

// Reader queries one ingester in another process. LocalReader is its in-process counterpart. Reader
// is safe for concurrent use.
//
// If the ingester does not deliver a complete response, the error wraps ingesterapi.ErrUnreachable,
// unless the caller's context ended first. A partial result is never reported as success. Errors
// that the ingester itself returns keep their errkind category.
type Reader struct {
	rpc      *seriesrpc.Client
	address  string
	identity string
}

// outgoing adds the tenant ID to the outgoing gRPC metadata. It also adds which ingester the call
// is intended for, so that a different ingester at the same address rejects the call.
func (r *Reader) outgoing(ctx context.Context, tenantID string) context.Context {
	return withTarget(metadata.AppendToOutgoingContext(ctx, tenant.MetadataKey, tenantID), r.identity)
}

// fetch calls a read method whose response is a single value of type T.
func fetch[T any](ctx context.Context, r *Reader, method, tenantID string, request any) (
	v T, held ingesterapi.Coverage, err error,
) {
	call, err := r.rpc.Open(r.outgoing(ctx, tenantID), r.address, method, request)
	if err == nil {
		held, err = call.Held, call.ReadValue(&v)
	}
	if err != nil {
		var none T
		return none, ingesterapi.Coverage{}, err
	}
	return v, held, nil
}

// Plan asks the ingester how far back its local samples of the tenant reach, without reading any
// series. A querier uses the result to check that the bucket and the ingester together cover the
// time range of a query.
func (r *Reader) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Coverage, error,
) {
	pinned.Deletions = "" // Plan reads no samples.
	request := newReadRequest(pinned, mint, maxt).binary()
	call, err := r.rpc.Open(r.outgoing(ctx, tenantID), r.address, methodPlan, request)
	if err == nil {
		err = call.ReadValue(nil)
	}
	if err != nil {
		return ingesterapi.Coverage{}, err
	}
	return call.Held, nil
}

// SelectWithDigest reads the matching series from a remote ingester. The "pinned" argument describes
// the data that the caller reads from the bucket, which the ingester may omit. The ingester delays the
// tenant's head compactions until it has sent the series.
//
// The optional hints can narrow the time range. If hints.Func is "series", only labels are
// returned. Labels are copied, but chunks share memory with the received gRPC messages.
func (r *Reader) SelectWithDigest(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	digest ingesterapi.DigestRequest, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.SelectHints, request.Digest = hints, digest
	chunks := seriesrpc.ChunksAtOnce
	if hints != nil && hints.Func == seriesHintFunc {
		chunks = seriesrpc.NoChunks
	}

	selection, ctx := seriesrpc.NewSelect(r.outgoing(ctx, tenantID), 1, chunks)
	opened, err := selection.Open(ctx, r.rpc, r.address, methodSelect, request.binary(), []int{0}, nil)
	if err != nil {
		selection.Close()
		return ingesterapi.Selection{}, err
	}
	return ingesterapi.Selection{
		Held: opened.Held, Series: selection.Sets()[0], Close: selection.Close, Digest: opened.Digest,
	}, nil
}

// LabelValues returns the sorted values of a label among the series that match all matchers. hints
// may be nil.
func (r *Reader) LabelValues(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, name string,
	hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.Name, request.LabelHints = []byte(name), hints
	return fetch[[]string](ctx, r, methodLabelValues, tenantID, request)
}

// LabelNames returns the sorted label names of the series that match all matchers. hints may be
// nil.
func (r *Reader) LabelNames(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.LabelHints = hints
	return fetch[[]string](ctx, r, methodLabelNames, tenantID, request)
}

// Exemplars returns the exemplars with mint ≤ t ≤ maxt, in milliseconds, grouped by series. A
// series is included if it matches any of the matcher sets.
func (r *Reader) Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
	[]exemplar.QueryResult, error,
) {
	request := newReadRequest(ingesterapi.PinnedManifest{}, mint, maxt, matchers...)
	found, _, err := fetch[[]exemplarSeries](ctx, r, methodExemplars, tenantID, request)
	if err != nil {
		return nil, err
	}
	return exemplarsFromWire(found), nil
}

// Metadata returns the metadata of a metric family, or of all families sorted by name if family is
// empty. Within a family, the most recently received entry comes first.
func (r *Reader) Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	found, _, err := fetch[[]ingesterapi.Metadata](ctx, r, methodMetadata, tenantID, &readRequest{Name: []byte(family)})
	return found, err
}

// HeadStats returns statistics about the tenant's in-memory series. Each list has at most limit
// elements.
func (r *Reader) HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error) {
	stats, _, err := fetch[ingesterapi.HeadStats](ctx, r, methodHeadStats, tenantID, &readRequest{Limit: limit})
	return stats, err
}

// UserStats returns the tenant's series count and ingestion rates on the ingester.
func (r *Reader) UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error) {
	stats, _, err := fetch[ingesterapi.UserStats](ctx, r, methodUserStats, tenantID, &readRequest{})
	return stats, err
}

// Cardinality returns cardinality statistics for the given label names among the tenant's matching
// in-memory series, or for all labels if names is empty. It lists at most limit values per label.
func (r *Reader) Cardinality(
	ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher,
) (
	ingesterapi.Cardinality, error,
) {
	request := newReadRequest(ingesterapi.PinnedManifest{}, 0, 0, matchers)
	request.Names, request.Limit = names, limit
	found, _, err := fetch[ingesterapi.Cardinality](ctx, r, methodCardinality, tenantID, request)
	return found, err
}

// Tenants returns the changes to the ingester's list of tenants since the given version, and the
// coverage of all other tenants.
func (r *Reader) Tenants(ctx context.Context, since ingesterapi.TenantListVersion) (
	ingesterapi.TenantList, ingesterapi.Coverage, error,
) {
	// Every read call must carry a tenant ID.
	return fetch[ingesterapi.TenantList](ctx, r, methodTenants, tenant.System, since)
}

// Readable is the query interface of an ingester. It is implemented by *ingester.Ingester.
type Readable interface {
	Tenants(ctx context.Context, since ingesterapi.TenantListVersion) (
		ingesterapi.TenantList, ingesterapi.Coverage, error)
	Plan(
		ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64,
	) (ingesterapi.Coverage, error)
	ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
		storage.ChunkQuerier, ingesterapi.Coverage, error)
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// LocalReader queries the ingester in this process. It has the same methods as Reader and is safe
// for concurrent use.
type LocalReader struct{ Readable }

// NewLocalReader returns a LocalReader that reads directly from an ingester in the same process.
func NewLocalReader(ingester Readable) *LocalReader { return &LocalReader{ingester} }

// SelectWithDigest is like Reader.SelectWithDigest, but queries the local ingester. The caller must
// close the result, because the tenant's head compactions are delayed while it is open.
// The digest and the series come from one querier, so the series have every sample of the digest.
func (l *LocalReader) SelectWithDigest(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	digest ingesterapi.DigestRequest, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	q, held, err := l.ChunkQuerier(ctx, tenantID, pinned, mint, maxt)
	if err != nil {
		return ingesterapi.Selection{Held: held}, err
	}

	untrimmed := storage.SelectHints{Start: mint, End: maxt}
	if hints != nil {
		untrimmed = *hints
	}
	held.Stored = nil                // Only Plan returns commit counts.
	untrimmed.DisableTrimming = true // Trimming would re-encode up to two chunks per series.
	series, sum, err := chunkdigest.Select(ctx, digest, func(sorted bool) storage.ChunkSeriesSet {
		return q.Select(ctx, sorted, new(untrimmed), slices.Clone(matchers)...)
	})
	if err != nil {
		return ingesterapi.Selection{Held: held}, errors.Join(err, q.Close())
	}
	return ingesterapi.Selection{
		Held: held, Series: series, Digest: sum, Close: func() { _ = q.Close() }, Local: true,
	}, nil
}

// LabelValues is like Reader.LabelValues, but queries the local ingester.
func (l *LocalReader) LabelValues(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, name string,
	hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	return l.labels(ctx, tenantID, pinned, mint, maxt, func(q storage.ChunkQuerier) ([]string, error) {
		values, _, err := q.LabelValues(ctx, name, hints, slices.Clone(matchers)...)
		return values, err
	})
}

// LabelNames is like Reader.LabelNames, but queries the local ingester.
func (l *LocalReader) LabelNames(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Coverage, error) {
	return l.labels(ctx, tenantID, pinned, mint, maxt, func(q storage.ChunkQuerier) ([]string, error) {
		names, _, err := q.LabelNames(ctx, hints, slices.Clone(matchers)...)
		return names, err
	})
}

// labels opens a querier, calls the query function to get label names or values, and closes the
// querier. It returns copies of the strings, because the originals may point into a memory-mapped
// file.
func (l *LocalReader) labels(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	query func(q storage.ChunkQuerier) ([]string, error),
) (values []string, held ingesterapi.Coverage, err error) {
	q, held, err := l.ChunkQuerier(ctx, tenantID, pinned, mint, maxt)
	if err != nil {
		return nil, held, err
	}
	defer func() { err = errors.Join(err, q.Close()) }()

	held.Stored = nil // Only Plan returns commit counts.
	found, err := query(q)
	values = make([]string, len(found))
	for i, v := range found {
		values[i] = strings.Clone(v)
	}
	return values, held, err
}
