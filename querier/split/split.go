// Package split evaluates the large leaves of a query on several queriers.
//
// A leaf starts in the querier that received the query. If it turns out to be large, Query.Evaluate starts it
// again in pieces. A piece is a range of the leaf's steps and a shard of its series. Each series is whole within
// its piece, so a piece reads and merges replicas like any other query. Package leaf evaluates and joins the
// pieces, and Peers carries them between processes. Decision 0060 explains the design.
package split

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/querier/array"
	"github.com/duramendb/duramen/querier/leaf"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/tenant"
)

// largeBytes is the size of chunks at which a leaf is split, however few series it has.
const largeBytes = 256 << 20

// errLarge ends the local evaluation of a leaf that must be split.
var errLarge = errors.New("the selector is large enough to be split")

// Evaluator evaluates a piece in this process. It passes the response to deliver while it still holds the
// resources of the piece, and returns the error of deliver. The response stays valid afterwards.
type Evaluator func(ctx context.Context, r *Request, deliver func(*Response) error) error

// Splitter holds the state that the queries of a process share. It is safe for concurrent use.
type Splitter struct {
	largeSeries int
	peers       *Peers
	local       Evaluator
	hints       hints
	log         *slog.Logger
	metrics     *metrics
}

// New returns a Splitter that splits leaves with at least largeSeries series. peers is nil on a single node.
func New(
	largeSeries int, peers *Peers, local Evaluator, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *Splitter {
	return &Splitter{
		largeSeries: largeSeries, peers: peers, local: local, hints: hints{seed: maphash.MakeSeed(), now: now},
		log: log, metrics: newMetrics(reg),
	}
}

// Host is the evaluation of a query in the querier that received it.
type Host interface {
	// Layouts checks that the query may read l, and returns the layouts of the tenants that l selects.
	Layouts(ctx context.Context, l *leaf.Leaf) ([]tiered.Layout, error)
	// Suspend ends the query's reads. Otherwise, its pieces could wait for memory that these reads hold.
	Suspend() error
	// Checkpoint returns a function that discards the rows and the usage of all later work.
	Checkpoint() (restore func())
	// Record adds the statistics and the cacheability of a piece to the query.
	Record(l *leaf.Leaf, p leaf.Piece, r *Response)
	// CheckPending returns an error if the query may not hold this many bytes of responses that have not been
	// joined. Unlike the other methods, it is called concurrently.
	CheckPending(bytes int64) error
	// OutOfMemory reports whether err means that the query has exceeded its highest memory limit.
	OutOfMemory(err error) bool
}

// Query splits the leaves of one evaluation. Only one goroutine may use it.
type Query struct {
	Splitter  *Splitter
	Host      Host
	Scope     tenant.Scope
	Statement Statement
	// MaxSeries limits the series of each piece. MaxChunkBytes limits the chunks of the whole query. Zero means
	// no limit.
	MaxSeries     int
	MaxChunkBytes int64

	chunkBytes int64 // of the leaves that have been evaluated
}

// size is the amount of data that a leaf has read.
type size struct {
	series, largestPiece int
	chunkBytes           int64
}

func (s *Splitter) isLarge(read size) bool {
	return read.series >= s.largeSeries || read.chunkBytes >= largeBytes
}

// Evaluate implements leaf.Source.Split. It tries strategies until one succeeds. The last resort is a local
// evaluation, so a limit that only pieces exceed does not fail the query.
func (q *Query) Evaluate(ctx context.Context, l *leaf.Leaf, source leaf.Source) error {
	key := q.Splitter.hints.key(q.Scope, q.Statement.Query, l)
	s, restore := q.Splitter.hints.get(key), q.Host.Checkpoint()
	for {
		p, err := q.plan(ctx, l, s)
		if err != nil {
			return err
		}
		var read size
		if len(p.pieces) > 1 {
			read, err = q.evaluatePieces(ctx, l, source, p)
		} else {
			read, err = q.evaluateWhole(ctx, l, source, s)
		}
		if err == nil {
			q.chunkBytes += read.chunkBytes
			q.review(key, s, read)
			return nil
		}

		if s, err = q.nextStrategy(ctx, l, s, len(p.pieces), err); err != nil {
			return err
		}
		q.Splitter.hints.put(key, s)
		if err := q.Host.Suspend(); err != nil {
			return err
		}
		restore()
	}
}

// evaluateWhole evaluates l in this process. It returns errLarge as soon as it finds that pieces are better.
func (q *Query) evaluateWhole(ctx context.Context, l *leaf.Leaf, source leaf.Source, s strategy) (read size, _ error) {
	source.Observe = func(chunkBytes int) error {
		read.series++
		if read.chunkBytes += int64(chunkBytes); s.large || !q.Splitter.isLarge(read) {
			return nil
		}
		s.large = true
		p, err := q.plan(ctx, l, s)
		if len(p.pieces) > 1 {
			return errLarge
		}
		return err
	}
	err := l.EvaluateWhole(ctx, source)
	return read, err
}

// nextStrategy returns the strategy to try after s has failed with the given number of pieces. If there is none,
// it returns the error of the query.
func (q *Query) nextStrategy(
	ctx context.Context, l *leaf.Leaf, s strategy, pieces int, cause error,
) (next strategy, err error) {
	reason, next := "", s
	next.large = true
	switch {
	case errors.Is(cause, errLarge):
		reason = restartLarge
	case errors.Is(cause, array.ErrNeedsOrder) && !s.stepsOnly:
		reason, next.stepsOnly = restartOrder, true
	case reader.IsTooManySeries(cause):
		reason = restartSeries
		if next, err = q.withMorePieces(ctx, l, next, pieces, cause); err != nil {
			return s, err
		}
	case pieces > 1 && (errors.As(cause, new(limitError)) || q.Host.OutOfMemory(cause)):
		reason, next.unsplit = restartLimit, cause.Error()
		q.Splitter.log.WarnContext(ctx, "the pieces of a query exceeded a limit, evaluating it on one querier",
			"tenant", q.Scope.Name(), "err", cause)
	default:
		return s, cause
	}
	q.Splitter.metrics.restarts.WithLabelValues(reason).Inc()
	return next, nil
}

// withMorePieces returns a strategy whose pieces have fewer series. If there is none, it returns cause.
func (q *Query) withMorePieces(
	ctx context.Context, l *leaf.Leaf, s strategy, pieces int, cause error,
) (strategy, error) {
	if s.unsplit != "" {
		return s, fmt.Errorf("%w; splitting the query also failed: %s", cause, s.unsplit)
	}
	if failed, ok := errors.AsType[pieceError](cause); ok {
		s.minShards = max(s.minShards, failed.piece.Shards)
	}
	for s.minShards < maxShards && !q.hasLowSeriesLimit() {
		s.minShards = max(1, 2*s.minShards)
		if p, err := q.plan(ctx, l, s); err != nil || len(p.pieces) > max(pieces, 1) {
			return s, err
		}
	}
	return s, cause
}

// hasLowSeriesLimit reports whether the series limit rejects a leaf before it counts as large. An operator sets
// such a limit to keep queries small, so sharding must not bypass it.
func (q *Query) hasLowSeriesLimit() bool {
	return q.MaxSeries > 0 && q.MaxSeries <= q.Splitter.largeSeries
}

// review updates the hint of a leaf after a successful evaluation. A hint with a restriction that may no longer
// be needed is left to expire.
func (q *Query) review(key uint64, s strategy, read size) {
	nearLimit := q.MaxSeries > 0 && 4*read.largestPiece > q.MaxSeries
	switch {
	case !s.large:
	case s.minShards == 0 && !q.Splitter.isLarge(read):
		q.Splitter.hints.put(key, strategy{})
	case !s.stepsOnly && s.unsplit == "" && (s.minShards == 0 || nearLimit):
		q.Splitter.hints.put(key, s)
	}
}
