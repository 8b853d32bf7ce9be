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

	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/seriesrpc"
	"github.com/duramendb/duramen/tenant"
)

// readService is what is read of ingesters.
func readService() seriesrpc.Service {
	return seriesrpc.Service{Name: "duramen.v3.IngesterRead", Unreachable: ingesterapi.ErrUnreachable, Tier: readcost.Ingesters}
}

// listsSeries is the Func of hints for series whose chunks nobody reads.
const listsSeries = "series"

// ReadClient reads from ingesters of other processes. Safe for concurrent use.
type ReadClient struct{ rpc *seriesrpc.Client }

// NewReadClient returns a client that calls over connections of conns. It starts nothing, and nothing is to be closed.
func NewReadClient(conns *grpcpool.Pool, reg prometheus.Registerer) *ReadClient {
	return &ReadClient{seriesrpc.NewClient(readService(), conns, "duramen_ingester_client_read_", reg)}
}

// Reader returns the ingester at address whose samples have that identity (ring.Member.Identity). It connects when it is
// asked. Whoever else answers at the address counts as unreachable: an ingester that came back with another disk holds nothing
// of what is asked, and may be asked before the ring tells of it. An empty identity is anyone's.
func (c *ReadClient) Reader(address, identity string) *Reader {
	return &Reader{c.rpc, address, identity}
}

// Reader reads from an ingester of another process, as LocalReader does from one of this. Safe for concurrent use.
//
// An error that is ingesterapi.ErrUnreachable, of kind Unavailable, says that the ingester did not answer, or not to the end.
// Others are the ingester's and have its kind, or are those of the context. Nothing is ever returned in part.
type Reader struct {
	rpc      *seriesrpc.Client
	address  string
	identity string
}

// outgoing names the tenant and the ingester in the metadata of a call.
func (r *Reader) outgoing(ctx context.Context, tenantID string) context.Context {
	return withTarget(metadata.AppendToOutgoingContext(ctx, tenant.MetadataKey, tenantID), r.identity)
}

// fetch asks for an answer of one value.
func fetch[T any](ctx context.Context, r *Reader, method, tenantID string, request *readRequest) (
	v T, held ingesterapi.Held, err error,
) {
	call, err := r.rpc.Open(r.outgoing(ctx, tenantID), r.address, method, request)
	if err == nil {
		held, err = call.Held, call.Value(&v)
	}
	if err != nil {
		var none T
		return none, ingesterapi.Held{}, err
	}
	return v, held, nil
}

// Plan says what a Select would say beside its answer, and keeps nothing open.
func (r *Reader) Plan(ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Held, error,
) {
	call, err := r.rpc.Open(r.outgoing(ctx, tenantID), r.address, methodPlan, newReadRequest(pinned, mint, maxt))
	if err == nil {
		err = call.Value(nil)
	}
	if err != nil {
		return ingesterapi.Held{}, err
	}
	return call.Held, nil
}

// Select returns the series that match all matchers, and what the ingester owes of them to pinned. hints may be nil; its
// times, which may be narrower than mint and maxt, decide then. With the Func "series" they come without chunks.
//
// The ingester holds back head compactions of the tenant while the series come. The labels are copies; chunks hold the memory
// of the frames in which they came.
func (r *Reader) Select(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.SelectHints,
	matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.SelectHints = hints
	chunks := seriesrpc.ChunksAtOnce
	if hints != nil && hints.Func == listsSeries {
		chunks = seriesrpc.NoChunks
	}
	selection, ctx := seriesrpc.NewSelect(r.outgoing(ctx, tenantID), 1, chunks)
	opened, err := selection.Open(ctx, r.rpc, r.address, methodSelect, request, []int{0}, nil)
	if err != nil {
		selection.Close()
		return ingesterapi.Selection{}, err
	}
	return ingesterapi.Selection{Held: opened.Held, Series: selection.Sets()[0], Close: selection.Close}, nil
}

// LabelValues returns the values of a label of series that match all matchers, in order. hints may be nil.
func (r *Reader) LabelValues(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, name string, hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Held, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.Name, request.LabelHints = []byte(name), hints
	return fetch[[]string](ctx, r, methodLabelValues, tenantID, request)
}

// LabelNames is LabelValues for the names of labels.
func (r *Reader) LabelNames(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Held, error) {
	request := newReadRequest(pinned, mint, maxt, matchers)
	request.LabelHints = hints
	return fetch[[]string](ctx, r, methodLabelNames, tenantID, request)
}

// Exemplars returns those with mint ≤ t ≤ maxt, in milliseconds, of the series that match all matchers of one of the
// sets, by series.
func (r *Reader) Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
	[]exemplar.QueryResult, error,
) {
	request := newReadRequest(ingesterapi.PinnedManifest{}, mint, maxt, matchers...)
	found, _, err := fetch[[]exemplarSeries](ctx, r, methodExemplars, tenantID, request)
	if err != nil {
		return nil, err
	}
	return readExemplars(found), nil
}

// Metadata returns that of one metric family or, when it is empty, of all of them by name; of each family the one that
// was told last comes first.
func (r *Reader) Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error) {
	found, _, err := fetch[[]ingesterapi.Metadata](ctx, r, methodMetadata, tenantID, &readRequest{Name: []byte(family)})
	return found, err
}

// HeadStats says what the series in memory consist of, with the limit largest of each list.
func (r *Reader) HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error) {
	stats, _, err := fetch[ingesterapi.HeadStats](ctx, r, methodHeadStats, tenantID, &readRequest{Limit: limit})
	return stats, err
}

// UserStats says how much the tenant writes there.
func (r *Reader) UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error) {
	stats, _, err := fetch[ingesterapi.UserStats](ctx, r, methodUserStats, tenantID, &readRequest{})
	return stats, err
}

// Cardinality describes the named labels, or all labels if none is named. It lists at most limit values of a label.
func (r *Reader) Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
	ingesterapi.Cardinality, error,
) {
	request := newReadRequest(ingesterapi.PinnedManifest{}, 0, 0, matchers)
	request.Names, request.Limit = names, limit
	found, _, err := fetch[ingesterapi.Cardinality](ctx, r, methodCardinality, tenantID, request)
	return found, err
}

// Readable is what is read of an ingester; *ingester.Ingester is one.
type Readable interface {
	Plan(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (ingesterapi.Held, error)
	ChunkQuerier(ctx context.Context, tenantID string, view ingesterapi.PinnedManifest, mint, maxt int64) (
		storage.ChunkQuerier, ingesterapi.Held, error)
	Exemplars(ctx context.Context, tenantID string, mint, maxt int64, matchers ...[]*labels.Matcher) (
		[]exemplar.QueryResult, error)
	Metadata(ctx context.Context, tenantID, family string) ([]ingesterapi.Metadata, error)
	HeadStats(ctx context.Context, tenantID string, limit int) (ingesterapi.HeadStats, error)
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
	Cardinality(ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher) (
		ingesterapi.Cardinality, error)
}

// LocalReader reads from an ingester of this process, as Reader does from one of another. Safe for concurrent use.
type LocalReader struct{ Readable }

// NewLocalReader returns a reader of what ingester has.
func NewLocalReader(ingester Readable) *LocalReader { return &LocalReader{ingester} }

// Select is as Reader.Select. Until Close the ingester holds back head compactions of the tenant.
func (l *LocalReader) Select(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.SelectHints,
	matchers ...*labels.Matcher,
) (ingesterapi.Selection, error) {
	q, held, err := l.ChunkQuerier(ctx, tenantID, pinned, mint, maxt)
	if err != nil {
		return ingesterapi.Selection{Held: held}, err
	}
	untrimmed := storage.SelectHints{Start: mint, End: maxt}
	if hints != nil {
		untrimmed = *hints
	}
	held.Stored = nil                // which a plan says
	untrimmed.DisableTrimming = true // to cut chunks at the borders would mean to encode two of each series anew
	return ingesterapi.Selection{
		Held: held, Series: q.Select(ctx, true, &untrimmed, slices.Clone(matchers)...), Close: func() { _ = q.Close() },
	}, nil
}

// LabelValues is as Reader.LabelValues.
func (l *LocalReader) LabelValues(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, name string, hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Held, error) {
	return l.labels(ctx, tenantID, pinned, mint, maxt, func(q storage.ChunkQuerier) ([]string, error) {
		values, _, err := q.LabelValues(ctx, name, hints, slices.Clone(matchers)...)
		return values, err
	})
}

// LabelNames is as Reader.LabelNames.
func (l *LocalReader) LabelNames(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64, hints *storage.LabelHints,
	matchers ...*labels.Matcher,
) ([]string, ingesterapi.Held, error) {
	return l.labels(ctx, tenantID, pinned, mint, maxt, func(q storage.ChunkQuerier) ([]string, error) {
		names, _, err := q.LabelNames(ctx, hints, slices.Clone(matchers)...)
		return names, err
	})
}

// labels asks a querier that is open for this one question, and copies the answer, which may lie in a mapped file.
func (l *LocalReader) labels(
	ctx context.Context, tenantID string, pinned ingesterapi.PinnedManifest, mint, maxt int64,
	ask func(q storage.ChunkQuerier) ([]string, error),
) (values []string, held ingesterapi.Held, err error) {
	q, held, err := l.ChunkQuerier(ctx, tenantID, pinned, mint, maxt)
	if err != nil {
		return nil, held, err
	}
	defer func() { err = errors.Join(err, q.Close()) }()
	held.Stored = nil // which a plan says
	found, err := ask(q)
	values = make([]string, len(found))
	for i, v := range found {
		values[i] = strings.Clone(v)
	}
	return values, held, err
}
