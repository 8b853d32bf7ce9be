package split

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/querier/leaf"
	"github.com/duramendb/duramen/querier/scoped"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/ring"
)

// maxRunning limits the pieces of a query that have been started but not joined. Each piece holds a read slot
// in every ingester of two zones.
const maxRunning = 16

// dispatch is the evaluation of the pieces of one leaf.
type dispatch struct {
	*Query

	// receiving admits one response at a time, because the size of a response is known only after it has been
	// received.
	receiving chan struct{}
	pending   atomic.Int64 // bytes of the responses that have not been joined
}

// evaluatePieces evaluates the pieces of p concurrently, and joins their results in order. No piece is running
// in this process when it returns.
func (q *Query) evaluatePieces(ctx context.Context, l *leaf.Leaf, source leaf.Source, p plan) (read size, _ error) {
	if err := q.Host.Suspend(); err != nil {
		return read, err
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	d, queriers := &dispatch{Query: q, receiving: make(chan struct{}, 1)}, p.assign(q.Scope.Name(), l.Windows())
	template := q.newRequest(l, p.layouts)
	var responses []chan *Response
	startNext := func() {
		i, request, done := len(responses), template, make(chan *Response, 1)
		request.Piece, responses = p.pieces[i], append(responses, done)
		running.Go(func() {
			if response, err := d.evaluate(ctx, &request, queriers[i]); err != nil {
				fail(err)
			} else {
				done <- response
			}
		})
	}

	join := l.NewJoin(source.Arena, func(lset labels.Labels) labels.Labels { return scoped.SortKey(q.Scope, lset) })
	for i, piece := range p.pieces {
		for len(responses) < min(i+maxRunning, len(p.pieces)) {
			startNext()
		}
		r, err := await(ctx, responses[i])
		if err == nil {
			err = q.count(&read, r)
		}
		if err == nil {
			err = join.Add(piece, r.Partials)
		}
		if err != nil {
			return read, err
		}
		q.Host.Record(l, piece, r)
		d.pending.Add(-r.bytes())
	}
	join.Finish()
	return read, nil
}

func (q *Query) newRequest(l *leaf.Leaf, layouts []tiered.Layout) Request {
	r := Request{
		Statement: q.Statement, Tenants: q.Scope.Tenants, Only: ingesterapi.Matchers(q.Scope.Only),
		Leaf: l.ID(), Pins: map[string]tiered.Pin{},
	}
	for i := range layouts {
		r.Pins[layouts[i].Tenant] = layouts[i].Pin
	}
	return r
}

func await(ctx context.Context, done <-chan *Response) (*Response, error) {
	defer readcost.Of(ctx).Wait(readcost.Evaluation)()
	select {
	case r := <-done:
		return r, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// count adds the reads of a piece to the size of its leaf, and enforces MaxChunkBytes.
func (q *Query) count(read *size, r *Response) error {
	read.series, read.largestPiece = read.series+r.Series, max(read.largestPiece, r.Series)
	read.chunkBytes += r.ChunkBytes
	if total := q.chunkBytes + read.chunkBytes; q.MaxChunkBytes > 0 && total > q.MaxChunkBytes {
		return limitError(fmt.Sprintf("the query reads at least %d bytes of chunks, but the limit is %d "+
			"(max_fetched_chunk_bytes_per_query)", total, q.MaxChunkBytes))
	}
	return nil
}

// evaluate tries a piece on each of the queriers, and then in this process. A piece has no side effects, so it
// can be repeated after any failure.
func (d *dispatch) evaluate(ctx context.Context, r *Request, queriers []ring.Member) (response *Response, _ error) {
	s := d.Splitter
	for _, m := range queriers {
		if m.ID == s.peers.self {
			break
		}
		response, err := d.call(ctx, m, r)
		if err == nil {
			s.metrics.pieces.WithLabelValues(pieceRemote).Inc()
			return response, d.accept(r.Piece, response)
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		s.metrics.pieces.WithLabelValues(pieceFailed).Inc()
		s.log.WarnContext(ctx, "a piece of a query failed, retrying it on another querier",
			"tenant", d.Scope.Name(), "querier", m.ID, "err", err)
	}

	err := s.local(ctx, r, func(local *Response) error {
		s.metrics.pieces.WithLabelValues(pieceLocal).Inc()
		response = local
		return d.accept(r.Piece, local)
	})
	return response, err
}

// call evaluates a piece in another process.
func (d *dispatch) call(ctx context.Context, m ring.Member, r *Request) (*Response, error) {
	call, err := d.Splitter.peers.open(ctx, m, r)
	if err != nil {
		return nil, err
	}
	d.receiving <- struct{}{} // The holder returns as soon as ctx is done.
	defer func() { <-d.receiving }()
	response := &Response{}
	return response, call.ReadValue(response)
}

// accept counts a response as pending. It returns an error if the response is a rejection, or is too large.
func (d *dispatch) accept(p leaf.Piece, r *Response) error {
	if r.Rejection != nil {
		return pieceError{r.Rejection.err(), p}
	}
	return d.Host.CheckPending(d.pending.Add(r.bytes()))
}
