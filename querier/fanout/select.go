package fanout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/samplemerge"
	"github.com/duramendb/duramen/querier/tiered"
	"github.com/duramendb/duramen/ring"
)

// session is a storage.ChunkQuerier. It knows the view that it answers and the ring by which it was planned. Each call asks a quorum of
// that ring anew, so that an ingester that goes away between two of them costs nothing but its zone. One goroutine uses it.
type session struct {
	f          *Fanout
	tenantID   string
	view       ingesterapi.PinnedManifest
	mint, maxt int64
	ring       *ring.Ring
	digests    []uint64 // of rings whose members ring has
	zones      []string // that planned, to be asked first
	tailLoss   bool     // as the plan's question

	open        []*selection
	closed      bool
	uncacheable bool
}

// Cacheable implements tiered.StableQuerier.
func (s *session) Cacheable() bool { return !s.uncacheable }

// Close ends all Selects, read or not. Their series are not valid any more. Further calls do nothing.
func (s *session) Close() error {
	s.closed = true
	for _, sel := range s.open {
		sel.close()
	}
	s.open = nil
	return nil
}

func (s *session) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return s.list(ctx, "label values", func(ctx context.Context, m member) ([]string, ingesterapi.Held, error) {
		return m.LabelValues(ctx, s.tenantID, s.view, s.mint, s.maxt, name, hints, matchers...)
	})
}

func (s *session) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return s.list(ctx, "label names", func(ctx context.Context, m member) ([]string, ingesterapi.Held, error) {
		return m.LabelNames(ctx, s.tenantID, s.view, s.mint, s.maxt, hints, matchers...)
	})
}

// list returns the distinct values of a quorum, in order. When hints limit them, each member gives any so many of its own,
// as a Prometheus does of its head.
func (s *session) list(
	ctx context.Context, what string, ask func(context.Context, member) ([]string, ingesterapi.Held, error),
) ([]string, annotations.Annotations, error) {
	got, err := askAgain(ctx, s, request[[]string]{what: what, ask: func(ctx context.Context, m member) ([]string, error) {
		values, held, err := ask(ctx, m)
		if err == nil {
			err = s.check(held)
		}
		return values, err
	}})
	if err != nil {
		return nil, nil, err
	}
	all := slices.Concat(got.answers...)
	slices.Sort(all)
	return slices.Compact(all), tailLossWarnings(got.ring, got.zones, s.mint), nil
}

// askAgain asks a quorum of the session's ring. Without one the query has to be planned anew: the ring may be another by
// now, and a plan waits for those who are missing.
func askAgain[T any](ctx context.Context, s *session, q request[T]) (got gathered[T], err error) {
	if s.closed {
		return got, tiered.ErrClosed
	}
	q.mint, q.preferred, q.tailLoss = s.mint, s.zones, s.tailLoss
	got, err = gather(ctx, s.f, s.ring, q)
	if errors.As(err, new(*quorumError)) {
		err = errkind.New(errkind.Of(err), "%w: %w", tiered.ErrRetry, err)
	}
	return got, err
}

// check returns an error when a member has deleted since the plan what the plan counts on, or when its ring says something that is
// new to the plan: it may have restarted since, on a disk that was set back.
func (s *session) check(held ingesterapi.Held) error {
	if !slices.Contains(s.digests, held.RingDigest) {
		return errkind.New(errkind.Unavailable, "the members have changed for it since the query was planned")
	}
	if held.Fits(s.view, s.mint) {
		return nil
	}
	return errkind.New(errkind.Unavailable, "it has deleted blocks since the query was planned (floor %s, deleted up to manifest "+
		"version %d)", formatTime(held.Floor), held.DeletedVersion)
}

// stream is a member's answer to a Select, which stands at its first series until it is read.
type stream struct {
	ingesterapi.Selection
	member string
	of     *selection // which it ends with its error
	begun  bool
	first  bool // there is one
}

func (s *stream) Next() bool {
	if !s.begun {
		s.begun = true
		return s.first
	}
	if s.of.err != nil {
		return false
	}
	more := s.Series.Next()
	if !more {
		s.of.fail(s.member, s.Series.Err())
	}
	return more
}

func (s *stream) At() storage.ChunkSeries           { return s.Series.At() }
func (s *stream) Err() error                        { return s.of.err }
func (s *stream) Warnings() annotations.Annotations { return s.Series.Warnings() }

// selection merges the answers of a quorum by the labels of their series, as they come, and keeps of the copies of each series one of
// equal chunks. One goroutine uses it.
type selection struct {
	storage.ChunkSeriesSet // of the copies

	f        *Fanout
	ctx      context.Context //nolint:containedctx // of the Select, which its set outlives
	streams  []*stream
	end      func()
	warnings annotations.Annotations
	at       storage.ChunkSeries
	err      error
}

// Select returns the series of a quorum with the chunks that overlap the times, whole. They come in the order of labels, whether
// that is asked for or not, and are valid until Close.
func (s *session) Select(
	ctx context.Context, _ bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	sel, err := s.start(ctx, hints, matchers)
	if err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	return sel
}

// start opens the answers of a quorum.
func (s *session) start(ctx context.Context, hints *storage.SelectHints, matchers []*labels.Matcher) (*selection, error) {
	sel := &selection{f: s.f, ctx: ctx}
	got, err := askAgain(ctx, s, request[*stream]{
		what: "select", drop: func(st *stream) { st.Close() },
		ask: func(ctx context.Context, m member) (*stream, error) {
			found, err := m.Select(ctx, s.tenantID, s.view, s.mint, s.maxt, hints, matchers...)
			if err != nil {
				return nil, err
			}
			st := &stream{Selection: found, member: m.entry.ID, of: sel, first: found.Series.Next()}
			if err := cmp.Or(found.Series.Err(), s.check(found.Held)); err != nil {
				st.Close()
				return nil, err
			}
			return st, nil
		},
	})
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(got.zones, func(zone string) bool { return !slices.Contains(s.zones, zone) }) {
		s.uncacheable = true // The plan has no write counts of this zone.
	}
	sel.streams, sel.end, sel.warnings = got.answers, got.end, tailLossWarnings(got.ring, got.zones, s.mint)
	sets := make([]storage.ChunkSeriesSet, len(sel.streams))
	for i, st := range sel.streams {
		sets[i] = st
	}
	sel.ChunkSeriesSet = samplemerge.Sets(sets, 0)
	s.open = append(s.open, sel)
	return sel, nil
}

func (sel *selection) close() {
	for _, st := range sel.streams {
		st.Close()
	}
	sel.end()
}

// fail notes the error with which a member's answer ended; nil is none.
func (sel *selection) fail(member string, err error) {
	switch {
	case err == nil:
	case sel.ctx.Err() != nil:
		sel.err = fmt.Errorf("ingester %s: %w", member, context.Cause(sel.ctx))
	default:
		sel.f.metrics.broken.Inc()
		sel.f.avoid(member)
		sel.err = brokenAnswer(member, err)
	}
}

// Next implements storage.ChunkSeriesSet. No series follows when one of the answers was not whole.
func (sel *selection) Next() bool {
	if sel.err != nil || !sel.ChunkSeriesSet.Next() || sel.err != nil {
		return false
	}
	var err error
	if sel.at, err = samplemerge.List(sel.ChunkSeriesSet.At()); err != nil {
		// Chunks of others came with their series: these are of the own ingester, which knows no digest.
		own := slices.IndexFunc(sel.streams, func(st *stream) bool { return st.Held.RingDigest == 0 })
		sel.fail(sel.streams[max(own, 0)].member, err)
	}
	return sel.err == nil
}

func (sel *selection) At() storage.ChunkSeries { return sel.at }

// Err implements storage.ChunkSeriesSet. It is nil only when the answers of all were whole.
func (sel *selection) Err() error { return sel.err }

func (sel *selection) Warnings() annotations.Annotations {
	var all annotations.Annotations
	all.Merge(sel.warnings)
	return all.Merge(sel.ChunkSeriesSet.Warnings())
}
