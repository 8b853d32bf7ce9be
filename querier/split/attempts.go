package split

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
)

const (
	// stragglerInterval is how often a running piece is compared with the other pieces of its leaf.
	stragglerInterval = 3 * time.Second
	// stragglerFactor is how many times longer than the slowest finished piece a straggler has been running.
	stragglerFactor = 4
)

// errStraggler is the cause of the concurrent attempt of a slow piece.
var errStraggler = errors.New("a piece of the query is slow")

// progress tracks the pieces of a leaf. It is safe for concurrent use.
type progress struct {
	mu                sync.Mutex
	running, finished int
	slowest           time.Duration
}

// start records the start of a piece. The caller must call finish at its end.
func (p *progress) start() (began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running++
	return time.Now()
}

func (p *progress) finish(began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running, p.finished, p.slowest = p.running-1, p.finished+1, max(p.slowest, time.Since(began))
}

// isStraggler reports whether a piece is much slower than most others. If all pieces are slow, the cluster is
// overloaded, and more attempts would make that worse.
func (p *progress) isStraggler(began time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.finished >= p.running && time.Since(began) > stragglerFactor*p.slowest
}

// evaluate tries a piece on each of the queriers, and then in this process. The next attempt starts when the
// previous ones have failed. A straggler gets one concurrent attempt. A piece has no side effects, so this is safe.
// Each attempt continues the restart count of the previous ones.
func (d *dispatch) evaluate(ctx context.Context, r *Request, queriers []ring.Member) (*Response, error) {
	if self := slices.IndexFunc(queriers, d.Splitter.peers.isSelf); self >= 0 {
		queriers = queriers[:self]
	}
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	type result struct {
		response *Response
		err      error
	}
	results, started, failed := make(chan result, len(queriers)+1), 0, 0
	restarts := r.Restarts
	startNext := func() {
		remaining, request := queriers[started:], *r
		request.Restarts = restarts
		started++
		attempts.Go(func() {
			response, err := d.attemptOn(ctx, remaining, &request)
			results <- result{response, err}
		})
	}
	began, check := d.progress.start(), time.NewTicker(d.Splitter.stragglerInterval)
	defer d.progress.finish(began)
	defer check.Stop()

	for startNext(); ; {
		select {
		case <-check.C:
			next, exhausted := restarts.Next(errStraggler)
			mayStart := exhausted == nil && started == failed+1 && started <= len(queriers)
			if mayStart && d.progress.isStraggler(began) {
				restarts = next
				d.Splitter.metrics.pieces.WithLabelValues(pieceSlow).Inc()
				d.Splitter.log.InfoContext(ctx, "a piece of a query is slow, also starting it on another querier",
					"tenant", d.Scope.Name(), "querier", queriers[0].ID)
				startNext()
			}
		case got := <-results:
			if got.err == nil {
				got.response.Restarts.Include(restarts)
				return got.response, d.accept(r.Piece, got.response)
			}
			fault, _ := errors.AsType[faultError](got.err)
			restarts.Include(fault.restarts)
			if failed++; failed > len(queriers) || isFinal(ctx, got.err) {
				return nil, pieceError{got.err, r.Piece, restarts}
			}
			if failed < started {
				continue
			}
			var err error
			if restarts, err = restarts.Next(got.err); err != nil {
				return nil, pieceError{err, r.Piece, restarts}
			}
			startNext()
		}
	}
}

// isFinal reports whether another querier would fail in the same way, or would add load to overloaded storage.
func isFinal(ctx context.Context, err error) bool {
	if fault, _ := errors.AsType[faultError](err); fault.exhausted {
		return true
	}
	kind := errkind.Of(err)
	return ctx.Err() != nil || kind == errkind.Corrupt || kind == errkind.Gone || kind == errkind.Limited
}

// attemptOn evaluates a piece on the first of the queriers, or in this process if there is none.
func (d *dispatch) attemptOn(ctx context.Context, queriers []ring.Member, r *Request) (response *Response, err error) {
	s := d.Splitter
	if len(queriers) == 0 {
		s.metrics.pieces.WithLabelValues(pieceLocal).Inc()
		err = s.local(ctx, r, func(local *Response) error {
			response = local
			return local.failure()
		})
		return response, err
	}

	if response, err = d.call(ctx, queriers[0], r); err == nil {
		s.metrics.pieces.WithLabelValues(pieceRemote).Inc()
	} else if !isFinal(ctx, err) {
		s.metrics.pieces.WithLabelValues(pieceFailed).Inc()
		s.log.WarnContext(ctx, "a piece of a query failed, retrying it on another querier",
			"tenant", d.Scope.Name(), "querier", queriers[0].ID, "err", err)
	}
	return response, err
}

// call evaluates a piece in another process.
func (d *dispatch) call(ctx context.Context, m ring.Member, r *Request) (*Response, error) {
	call, err := d.Splitter.peers.open(ctx, m, r)
	if err != nil {
		return nil, err
	}
	select {
	case d.receiving <- struct{}{}:
		defer func() { <-d.receiving }()
	case <-ctx.Done(): // ReadValue fails and closes the call.
	}
	response := &Response{}
	if err := call.ReadValue(response); err != nil {
		return nil, err
	}
	return response, response.failure()
}
