package storegateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"google.golang.org/grpc/metadata"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Client is a reader.Source that reads blocks through store-gateways. Any store-gateway can serve
// any block, so the choice of store-gateway only affects where the block is cached. Client is safe
// for concurrent use.
type Client struct {
	members Members
	log     *slog.Logger
	conns   *grpcpool.Pool
	rpc     *seriesrpc.Client
}

var _ reader.Source = (*Client)(nil)

// NewClient returns a Client for the store-gateways in members. It uses the connections in conns,
// which the caller remains responsible for closing. NewClient opens no connections.
func NewClient(members Members, conns *grpcpool.Pool, log *slog.Logger, reg prometheus.Registerer) *Client {
	rpc := seriesrpc.NewClient(service(), conns, "duramen_storegateway_client_", reg)
	return &Client{members: members, log: log, conns: conns, rpc: rpc}
}

// MemberState describes a store-gateway and the state of the connection to it: idle, connecting,
// ready, failing or none.
type MemberState struct {
	ID         string `json:"id"`
	Address    string `json:"address"`
	Connection string `json:"connection"`
}

// States returns the current store-gateways and their connection states.
func (c *Client) States() []MemberState {
	var states []MemberState
	for _, m := range c.members.StoreGateways() {
		states = append(states, MemberState{m.ID, m.Address, c.conns.State(m.Address)})
	}
	return states
}

// Session implements reader.Source. The session uses the store-gateways that are known at the time
// of the call.
func (c *Client) Session(tenantID string, blocks []manifest.Block, mint, maxt int64) reader.Session {
	members := c.members.StoreGateways()
	s := &session{client: c, tenant: tenantID, members: members, blocks: blocks, mint: mint, maxt: maxt}
	if len(members) > 0 {
		s.assigned = assignBlocks(members, blocks)
	}
	return s
}

// session reads blocks for one query by distributing them over store-gateways. It implements
// reader.Session. Each Select and each label query makes its own gRPC calls.
type session struct {
	client     *Client
	tenant     string
	members    []Member
	blocks     []manifest.Block
	assigned   []int // For each block, the index of the member to try first.
	mint, maxt int64

	selects []*seriesrpc.Select
	views   []reader.Session
}

var _ reader.Session = (*session)(nil)

// WithBlocks implements reader.Session.
func (s *session) WithBlocks(blocks []manifest.Block) reader.Session {
	view := s.client.Session(s.tenant, blocks, s.mint, s.maxt)
	s.views = append(s.views, view)
	return view
}

func (s *session) Close() (err error) {
	for _, sel := range s.selects {
		sel.Close()
	}
	for _, view := range s.views {
		err = errors.Join(err, view.Close())
	}
	s.selects, s.views = nil, nil
	return err
}

// Select implements reader.Session. It returns once the response for every block has started.
func (s *session) Select(
	ctx context.Context, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (_ []storage.ChunkSeriesSet, err error) {
	ctx, span := tracing.Start(ctx, "storegateway.select")
	defer func() { span.Fail(err); span.End() }()
	span.Int("blocks", int64(len(s.blocks)))

	sel, ctx := seriesrpc.NewSelect(s.outgoing(ctx), len(s.blocks), seriesrpc.ChunksLater)
	sel.ReadAhead = hints == nil || hints.Func != "series"
	s.selects = append(s.selects, sel)
	a := failover{s: s, failed: map[int][]*failure{}}
	cost := readcost.Of(ctx)
	cost.Add(readcost.Blocks, int64(len(s.blocks)))
	a.send = func(t task) error {
		r := s.request(t.blocks, matchers)
		r.SelectHints = hints
		_, err := sel.Open(ctx, s.client.rpc, s.members[t.member].Address, methodSelect, r,
			t.blocks, func(err error) error {
				if err := a.recordFailure(t, err); err != nil {
					return err
				}
				return a.requestAll(t.blocks)
			})
		if err == nil {
			cost.Add(readcost.BlocksRead, int64(len(t.blocks)))
		}
		return err
	}

	if err := a.requestAll(s.allBlocks()); err != nil {
		sel.Close()
		return nil, err
	}

	sets := make([]storage.ChunkSeriesSet, len(s.blocks))
	for i, set := range sel.Sets() {
		sets[i] = set
	}
	return sets, nil
}

func (s *session) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	return s.LabelValues(ctx, "", hints, matchers...)
}

// LabelValues implements reader.Session. It returns the union of the values from all store-gateways
// that serve the session's blocks. Each store-gateway returns its smallest values up to the limit,
// so truncating the sorted union gives the correct result.
func (s *session) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	ctx = s.outgoing(ctx)
	var mu sync.Mutex
	var all []string
	a := failover{s: s, failed: map[int][]*failure{}, send: func(t task) error {
		r := s.request(t.blocks, matchers)
		r.LabelName, r.LabelHints = []byte(name), hints
		call, err := s.client.rpc.Open(ctx, s.members[t.member].Address, methodLabels, r)
		if err != nil {
			return err
		}

		var values []string
		if err := call.ReadValue(&values); err != nil {
			return err
		}

		mu.Lock()
		defer mu.Unlock()
		all = append(all, values...)
		return nil
	}}
	if err := a.requestAll(s.allBlocks()); err != nil {
		return nil, err
	}

	slices.Sort(all)
	all = slices.Compact(all)
	if hints != nil && hints.Limit > 0 && len(all) > hints.Limit {
		all = all[:hints.Limit]
	}
	return all, nil
}

func (s *session) allBlocks() []int {
	all := make([]int, len(s.blocks))
	for i := range all {
		all[i] = i
	}
	return all
}

func (s *session) request(blocks []int, matchers []*labels.Matcher) *request {
	r := &request{MinTime: s.mint, MaxTime: s.maxt, Matchers: ingesterapi.Matchers(matchers)}
	for _, n := range blocks {
		b := s.blocks[n]
		b.Sources = nil // Readers do not need the sources, and a compacted block has hundreds.
		r.Blocks = append(r.Blocks, b)
	}
	return r
}

// outgoing returns a context with the tenant ID in the outgoing gRPC metadata.
func (s *session) outgoing(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, tenant.MetadataKey, s.tenant)
}

// task is one request to a store-gateway to read a set of blocks. Its fields are indexes into the
// query's list of store-gateways and list of blocks.
type task struct {
	member int
	blocks []int
}

// failure is the error of a request to one store-gateway.
type failure struct {
	member Member
	err    error
}

// Error implements error. For a missing object, it points out that the store-gateway's bucket lacks
// the object. A store-gateway that uses a different bucket than the querier would otherwise look
// like data loss.
func (f *failure) Error() string {
	if errors.Is(f.err, reader.ErrGone) {
		return fmt.Sprintf("store-gateway %s did not find the object in its bucket: %v", f.member, f.err)
	}
	return fmt.Sprintf("store-gateway %s: %v", f.member, f.err)
}

func (f *failure) Unwrap() error { return f.err }

// failover requests blocks from store-gateways and retries failed requests on other store-gateways.
type failover struct {
	s      *session
	send   func(task) error   // Sends one request. It is called concurrently.
	failed map[int][]*failure // Failures so far, by block index.
}

// requestAll sends concurrent requests to the store-gateways that serve the given blocks. A failed
// request is retried on another store-gateway. requestAll returns an error if a failure is not
// retryable, or if all store-gateways have failed for a block.
func (a *failover) requestAll(blocks []int) error {
	for len(blocks) > 0 {
		tasks, err := a.plan(blocks)
		if err != nil {
			return err
		}

		errs := make([]error, len(tasks))
		var wg sync.WaitGroup
		for i, t := range tasks {
			wg.Go(func() { errs[i] = a.send(t) })
		}
		wg.Wait()

		blocks = nil
		for i, t := range tasks {
			if errs[i] == nil {
				continue
			}
			if err := a.recordFailure(t, errs[i]); err != nil {
				return err
			}
			blocks = append(blocks, t.blocks...)
		}
	}
	return nil
}

// plan picks a store-gateway for each block and groups the blocks into one task per store-gateway.
func (a *failover) plan(blocks []int) ([]task, error) {
	byMember := map[int][]int{}
	for _, b := range blocks {
		m, err := a.pick(b)
		if err != nil {
			return nil, err
		}
		byMember[m] = append(byMember[m], b)
	}

	tasks := make([]task, 0, len(byMember))
	for m, list := range byMember {
		tasks = append(tasks, task{m, list})
	}
	slices.SortFunc(tasks, func(x, y task) int { return x.blocks[0] - y.blocks[0] })
	return tasks, nil
}

// pick chooses the store-gateway from which to read a block, and returns its index. The first
// attempt uses the block's assigned store-gateway. A retry uses one that has not yet failed for
// this block, chosen by rendezvous hashing. pick returns an error if none is left.
func (a *failover) pick(block int) (member int, err error) {
	failures := a.failed[block]
	if len(failures) == 0 && len(a.s.members) > 0 {
		return a.s.assigned[block], nil
	}

	errs := make([]error, len(failures))
	for i, f := range failures {
		errs[i] = f
	}
	id := a.s.blocks[block].ULID
	for _, m := range preference(a.s.members, id) {
		if !slices.ContainsFunc(failures, func(f *failure) bool { return f.member == a.s.members[m] }) {
			return m, nil
		}
	}

	if len(failures) == 0 {
		return 0, errkind.New(errkind.Unavailable,
			"read block %s of tenant %s: no store-gateway is known to this querier", id, a.s.tenant)
	}
	return 0, errkind.New(errkind.Unavailable, "read block %s of tenant %s: all store-gateways failed: %w",
		id, a.s.tenant, errors.Join(errs...))
}

// recordFailure records that a store-gateway failed to read the blocks in t. It returns nil if the
// read can be retried on another store-gateway, and an error if a retry would fail in the same way.
func (a *failover) recordFailure(t task, err error) error {
	f := &failure{a.s.members[t.member], err}
	if errkind.Of(err) != errkind.Unavailable || errors.Is(err, reader.ErrGone) ||
		errors.Is(err, context.DeadlineExceeded) {
		return f
	}

	a.s.client.log.Debug("store-gateway request failed", "tenant", a.s.tenant, "member", f.member.ID,
		"blocks", len(t.blocks), "err", err)
	for _, b := range t.blocks {
		a.failed[b] = append(a.failed[b], f)
	}
	return nil
}
