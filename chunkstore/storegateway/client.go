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
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/seriesrpc"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// Client is a reader.Source whose blocks store-gateways read. Which member is asked for a block decides where it is
// cached, and nothing else. Safe for concurrent use.
type Client struct {
	members Members
	log     *slog.Logger
	conns   *grpcpool.Pool
	rpc     *seriesrpc.Client
}

var _ reader.Source = (*Client)(nil)

// NewClient returns a client of the members over connections of conns, which it does not close. It connects to nobody yet.
func NewClient(members Members, conns *grpcpool.Pool, log *slog.Logger, reg prometheus.Registerer) *Client {
	rpc := seriesrpc.NewClient(service(), conns, "duramen_storegateway_client_", reg)
	return &Client{members: members, log: log, conns: conns, rpc: rpc}
}

// MemberState is a member and what is known of the connection to it: idle, connecting, ready, failing, or none.
type MemberState struct {
	ID         string `json:"id"`
	Address    string `json:"address"`
	Connection string `json:"connection"`
}

// States returns the members of now.
func (c *Client) States() []MemberState {
	var states []MemberState
	for _, m := range c.members.StoreGateways() {
		states = append(states, MemberState{m.ID, m.Address, c.conns.State(m.Address)})
	}
	return states
}

// Session implements reader.Source. The members are those of now.
func (c *Client) Session(tenantID string, blocks []manifest.Block, mint, maxt int64) reader.Session {
	members := c.members.StoreGateways()
	s := &session{client: c, tenant: tenantID, members: members, blocks: blocks, mint: mint, maxt: maxt}
	if len(members) > 0 {
		s.assigned = assignBlocks(members, blocks)
	}
	return s
}

// session is a reader.Session over several members. Each Select and each question for labels has calls of its own.
type session struct {
	client     *Client
	tenant     string
	members    []Member
	blocks     []manifest.Block
	assigned   []int // by block, the member to ask first
	mint, maxt int64

	selects []*seriesrpc.Select
}

var _ reader.Session = (*session)(nil)

func (s *session) Close() error {
	for _, sel := range s.selects {
		sel.Close()
	}
	s.selects = nil
	return nil
}

// Select implements reader.Session. It returns when all members have begun to answer.
func (s *session) Select(
	ctx context.Context, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (_ []storage.ChunkSeriesSet, err error) {
	ctx, span := tracing.Start(ctx, "storegateway.select")
	defer func() { span.Fail(err); span.End() }()
	span.Int("blocks", int64(len(s.blocks)))
	sel, ctx := seriesrpc.NewSelect(s.outgoing(ctx), len(s.blocks), seriesrpc.ChunksLater)
	s.selects = append(s.selects, sel)
	a, cost := failover{s: s, failed: map[int][]*failure{}}, readcost.Of(ctx)
	cost.Add(readcost.Blocks, int64(len(s.blocks)))
	a.ask = func(t task) error {
		r := s.request(t.blocks, matchers)
		r.SelectHints = hints
		_, err := sel.Open(ctx, s.client.rpc, s.members[t.member].Address, methodSelect, r, t.blocks, func(err error) error {
			if err := a.noteFailure(t, err); err != nil {
				return err
			}
			return a.askAll(t.blocks)
		})
		if err == nil {
			cost.Add(readcost.BlocksRead, int64(len(t.blocks)))
		}
		return err
	}
	if err := a.askAll(s.allBlocks()); err != nil {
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

// LabelValues implements reader.Session. It asks all members and returns the union of their answers: as each gives its first ones
// up to the limit, the first ones of the union are those of all.
func (s *session) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	ctx = s.outgoing(ctx)
	var mu sync.Mutex
	var all []string
	a := failover{s: s, failed: map[int][]*failure{}, ask: func(t task) error {
		r := s.request(t.blocks, matchers)
		r.LabelName, r.LabelHints = []byte(name), hints
		call, err := s.client.rpc.Open(ctx, s.members[t.member].Address, methodLabels, r)
		if err != nil {
			return err
		}
		var values []string
		if err := call.Value(&values); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		all = append(all, values...)
		return nil
	}}
	if err := a.askAll(s.allBlocks()); err != nil {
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
		b.Sources = nil // hundreds for a compacted block, and nothing to a reader
		r.Blocks = append(r.Blocks, b)
	}
	return r
}

// outgoing names the tenant in the metadata of calls.
func (s *session) outgoing(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, tenant.MetadataKey, s.tenant)
}

// task is blocks, by their numbers in the session, that are asked of one member.
type task struct {
	member int
	blocks []int
}

// failure is why a member did not give an answer.
type failure struct {
	member Member
	err    error
}

// Error says whose bucket lacks an object: a gateway on another bucket than its querier's looks like a loss of data.
func (f *failure) Error() string {
	if errors.Is(f.err, reader.ErrGone) {
		return fmt.Sprintf("store-gateway %s does not find it in its bucket: %v", f.member, f.err)
	}
	return fmt.Sprintf("store-gateway %s: %v", f.member, f.err)
}

func (f *failure) Unwrap() error { return f.err }

// failover asks members for blocks, and others in place of those that have failed.
type failover struct {
	s      *session
	ask    func(task) error   // is called from several goroutines
	failed map[int][]*failure // by block
}

// askAll asks for blocks, several members at a time, until each block has its answer. One for which nobody is left is an error.
func (a *failover) askAll(blocks []int) error {
	for len(blocks) > 0 {
		tasks, err := a.plan(blocks)
		if err != nil {
			return err
		}
		errs := make([]error, len(tasks))
		var wg sync.WaitGroup
		for i, t := range tasks {
			wg.Go(func() { errs[i] = a.ask(t) })
		}
		wg.Wait()
		blocks = nil
		for i, t := range tasks {
			if errs[i] == nil {
				continue
			}
			if err := a.noteFailure(t, errs[i]); err != nil {
				return err
			}
			blocks = append(blocks, t.blocks...)
		}
	}
	return nil
}

// plan says whom to ask for each of blocks.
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

// pick returns the member that the session has chosen for a block, or the next in the block's order that has not failed.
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
		return 0, errkind.New(errkind.Unavailable, "read block %s of tenant %s: no store-gateway is known", id, a.s.tenant)
	}
	return 0, errkind.New(errkind.Unavailable, "read block %s of tenant %s: no store-gateway answered: %w", id, a.s.tenant,
		errors.Join(errs...))
}

// noteFailure records that a member failed. The error is not nil when another one would say the same.
func (a *failover) noteFailure(t task, err error) error {
	f := &failure{a.s.members[t.member], err}
	if errkind.Of(err) != errkind.Unavailable || errors.Is(err, reader.ErrGone) || errors.Is(err, context.DeadlineExceeded) {
		return f
	}
	a.s.client.log.Debug("store-gateway failed", "tenant", a.s.tenant, "member", f.member.ID, "blocks", len(t.blocks), "err", err)
	for _, b := range t.blocks {
		a.failed[b] = append(a.failed[b], f)
	}
	return nil
}
