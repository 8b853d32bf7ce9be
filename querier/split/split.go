// Package split evaluates the large leaves of a query on several queriers.
//
// A leaf is a selector with the function and the aggregation directly around it, such as sum(rate(m[5m])). A shard
// is a subset of its series, selected by their hash. A piece is one shard over a range of the leaf's steps.
//
// A leaf starts in the querier that received the query. If it turns out to be large, Query.Evaluate starts it
// again in pieces. Each series is whole within its piece, so a piece reads and merges replicas like any other
// query. Package leaf evaluates and joins the pieces, and Peers carries them between processes.
// docs/concepts/query-splitting.md explains the design.
package split

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
)

// largeBytes is the size of chunks at which a leaf is split, however few series it has.
const largeBytes = 256 << 20

// errLarge ends the local evaluation of a leaf that must be split.
var errLarge = errors.New("the selector is large enough to be split")

// errNeedlessShards is the reason for repeating a successful evaluation.
var errNeedlessShards = errors.New("the selector no longer needs shards")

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

	stragglerInterval time.Duration // the constant of the same name, except in tests
}

// New returns a Splitter that splits leaves with at least largeSeries series. peers is nil on a single node.
func New(
	largeSeries int, peers *Peers, local Evaluator, now func() time.Time, log *slog.Logger, reg prometheus.Registerer,
) *Splitter {
	return &Splitter{
		largeSeries: largeSeries, peers: peers, local: local, hints: hints{seed: maphash.MakeSeed(), now: now},
		log: log, metrics: newMetrics(reg), stragglerInterval: stragglerInterval,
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
	// Attempt is the attempt of the query. The restarts of leaves and pieces count toward its limit.
	Attempt *tiered.Attempt
	// MaxSeries limits the series of each piece, and MaxBlockBytes the chunks that all leaves read from blocks.
	// Zero means no limit.
	MaxSeries     int
	MaxBlockBytes int64

	restarts   tiered.Restarts // of the current leaf
	blockBytes int64           // of the leaves that have been evaluated
	suspended  bool            // true once the stores have lost their own count of the bytes
}

// size is the amount of data that a leaf has read.
type size struct {
	leaf.Size

	// largestPiece and largestRange are the most series in one piece, and in all shards of one range of steps.
	largestPiece, largestRange int
	currentRange               int
}

func (s *Splitter) isLarge(read size) bool {
	return read.Series >= s.largeSeries || read.Bytes >= largeBytes
}

// Evaluate implements leaf.Source.Split. It tries strategies until one succeeds. The last resort is a local
// evaluation, so a memory limit that only pieces exceed does not fail the query.
//
// Only the leaf starts again. A restart of the query would repeat all earlier leaves for each large leaf.
func (q *Query) Evaluate(ctx context.Context, l *leaf.Leaf, source leaf.Source) error {
	key := q.Splitter.hints.key(q.Scope, q.Statement.Query, l)
	s, restore := q.Splitter.hints.get(key), q.Host.Checkpoint()
	q.restarts = q.Attempt.Restarts
	defer func() { q.Attempt.Reached.Include(q.restarts) }()

	for hinted := s.large; ; hinted = false {
		read, pieces, err := q.attempt(ctx, l, source, s)
		cause := cmp.Or(err, errNeedlessShards)
		needlessShards := err == nil && s.minShards > 1 && read.largestRange <= q.MaxSeries
		switch {
		case hinted && needlessShards && l.Sharding() == leaf.ShardingInexact:
			s = strategy{} // An exact result may be possible again.
		case err == nil:
			q.blockBytes += read.OldBytes
			q.remember(key, s, hinted, read)
			return nil
		case hinted && s != s.unrestricted() && reader.IsTooManySeries(err):
			s = s.unrestricted() // The data or the step of an earlier query caused the restriction.
		default:
			if s, err = q.nextStrategy(ctx, l, s, pieces, err); err != nil {
				return err
			}
		}

		// If the query times out, the next one continues with this number of shards.
		q.Splitter.hints.put(key, s.unrestricted())
		if q.restarts, err = q.restarts.Next(cause); err != nil {
			return err
		}
		if err := q.suspend(); err != nil {
			return err
		}
		restore()
	}
}

// attempt evaluates l with one strategy.
func (q *Query) attempt(
	ctx context.Context, l *leaf.Leaf, source leaf.Source, s strategy,
) (read size, pieces int, _ error) {
	p, err := q.plan(ctx, l, s)
	switch {
	case err != nil:
	case len(p.pieces) > 1:
		read, err = q.evaluatePieces(ctx, l, source, p)
	default:
		read, err = q.evaluateWhole(ctx, l, source, s)
	}
	return read, len(p.pieces), err
}

// evaluateWhole evaluates l in this process. It returns errLarge as soon as it finds that pieces are better.
func (q *Query) evaluateWhole(ctx context.Context, l *leaf.Leaf, source leaf.Source, s strategy) (read size, _ error) {
	source.OldBefore = q.Statement.BlocksBefore
	source.Observe = func(total leaf.Size) error {
		if read.Size = total; s.large || !q.Splitter.isLarge(read) {
			return q.checkBlockBytes(total.OldBytes)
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

func (q *Query) suspend() error {
	q.suspended = true
	return q.Host.Suspend()
}

// checkBlockBytes enforces MaxBlockBytes, given the bytes that the current leaf has read so far.
func (q *Query) checkBlockBytes(bytes int64) error {
	if bytes += q.blockBytes; !q.suspended || q.MaxBlockBytes == 0 || bytes <= q.MaxBlockBytes {
		return nil
	}
	return errkind.New(errkind.Unprocessable,
		"query reads at least %d bytes of chunks from blocks, but the limit for tenant %s is %d "+
			"(max_fetched_chunk_bytes_per_query): select fewer series or a shorter time range, or %s",
		bytes, q.Scope.Name(), q.MaxBlockBytes, tenant.RaiseHint)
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
	if unshardable := s.stepsOnly || l.Sharding() == leaf.ShardingUnsupported; unshardable && !q.hasLowSeriesLimit() {
		cause = fmt.Errorf("%w; the query can be split into smaller pieces only if every use of these series is a "+
			"sum, count, min, max, avg or group of floats", cause)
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

// remember updates the hint of a leaf after s has succeeded. If s came from a hint and has a restriction or shards
// that may no longer be needed, the hint is left to expire.
func (q *Query) remember(key uint64, s strategy, hinted bool, read size) {
	needsShards := q.MaxSeries > 0 && read.largestRange > q.MaxSeries && 4*read.largestPiece > q.MaxSeries
	switch {
	case !s.large:
	case s.minShards == 0 && !q.Splitter.isLarge(read):
		q.Splitter.hints.put(key, strategy{})
	case !hinted, s == s.unrestricted() && (s.minShards == 0 || needsShards):
		q.Splitter.hints.put(key, s)
	}
}
