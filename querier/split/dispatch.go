package split

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/storage/scoped"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant/budget/readcost"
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
	progress  progress
}

// evaluatePieces evaluates the pieces of p concurrently, and joins their results in order. No piece is running
// in this process when it returns.
func (q *Query) evaluatePieces(ctx context.Context, l *leaf.Leaf, source leaf.Source, p plan) (read size, _ error) {
	if err := q.suspend(); err != nil {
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
		if rejected, ok := errors.AsType[pieceError](err); ok {
			q.restarts.Include(rejected.restarts)
		}
		if err == nil {
			q.restarts.Include(r.Restarts)
			err = q.count(&read, piece, r.Read)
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
	return read, join.Finish()
}

func (q *Query) newRequest(l *leaf.Leaf, layouts []tiered.Layout) Request {
	r := Request{
		Statement: q.Statement, Tenants: q.Scope.Tenants, Only: ingesterapi.Matchers(q.Scope.Only),
		Payer: q.Scope.Payer, Leaf: l.ID(), Pins: map[string]tiered.Pin{}, Restarts: q.restarts,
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

// count adds the reads of a piece to the size of its leaf, and enforces MaxBlockBytes.
func (q *Query) count(read *size, p leaf.Piece, n leaf.Size) error {
	if p.Shard == 0 {
		read.currentRange = 0
	}
	read.currentRange += n.Series
	read.largestPiece, read.largestRange = max(read.largestPiece, n.Series), max(read.largestRange, read.currentRange)
	read.Series += n.Series
	read.Bytes += n.Bytes
	read.OldBytes += n.OldBytes
	return q.checkBlockBytes(read.OldBytes)
}

// accept counts a response as pending. It returns an error if the response is a rejection, or is too large.
func (d *dispatch) accept(p leaf.Piece, r *Response) error {
	if r.Rejection != nil {
		return pieceError{r.Rejection.err(), p, r.Restarts}
	}
	return d.Host.CheckPending(d.pending.Add(r.bytes()))
}
