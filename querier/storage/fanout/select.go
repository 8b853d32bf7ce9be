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

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

// session is the storage.ChunkQuerier that reads from the ingesters for one query. All its results use
// the same ring snapshot and the same version of the tenant's manifest. Each call picks a quorum of
// zones anew, so another zone can take over if an ingester fails between calls. A session is not safe
// for concurrent use.
type session struct {
	f          *Fanout
	tenantID   string
	caller     tiered.Caller
	view       ingesterapi.PinnedManifest
	mint, maxt int64
	ring       *ring.Ring
	// shardSize stays the same if the limits change. Select must read every ingester whose write counts
	// are in the plan, because the result cache assumes that the result includes these writes.
	shardSize int
	// zones are queried first. They are the zones that took part in planning. If the query sent no
	// Plan calls, they are the zones that served the first request, and nil before that.
	zones      []string
	degraded   bool // planning had to accept a result with a warning
	unverified bool // planning had to skip unavailable ingesters; see gatherUnverified
	// empty is true if a quorum of zones reported during planning that it has no samples for the
	// query. All samples that were acknowledged before the query are then in the pinned blocks, so
	// Select sends no requests. This is the normal case for a time range that ends before the cut.
	empty bool

	open          []*selection
	closed        bool
	uncacheable   bool
	digestSelects int // see maxDigestSelects
	proof         proof
}

// Cacheable implements tiered.StableQuerier. It reports whether the query's result may be cached.
// That requires that no queried zone has lost samples, and that all of them reported their write
// counters, from which the cache detects new samples.
func (s *session) Cacheable() bool { return !s.uncacheable }

// Zones implements tiered.StableQuerier.
func (s *session) Zones() []string { return s.zones }

// Close closes all series sets that Select returned, even if they have not been read. Their series
// become invalid. Close is idempotent.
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
	return s.list(ctx, "label values", func(ctx context.Context, m member) ([]string, ingesterapi.Coverage, error) {
		return m.LabelValues(ctx, s.tenantID, s.view, s.mint, s.maxt, name, hints, matchers...)
	})
}

func (s *session) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return s.list(ctx, "label names", func(ctx context.Context, m member) ([]string, ingesterapi.Coverage, error) {
		return m.LabelNames(ctx, s.tenantID, s.view, s.mint, s.maxt, hints, matchers...)
	})
}

// list returns the sorted, distinct label names or label values from the ingesters in a quorum of
// zones. If the query's hints set a limit, each ingester returns an arbitrary subset of that size,
// as a Prometheus TSDB head does.
func (s *session) list(
	ctx context.Context, op string, call func(context.Context, member) ([]string, ingesterapi.Coverage, error),
) ([]string, annotations.Annotations, error) {
	got, err := gatherInSession(ctx,
		s, request[[]string]{op: op, call: func(ctx context.Context, m member) ([]string, error) {
			values, held, err := call(ctx, m)
			if err == nil {
				err = s.check(m, held)
			}
			return values, err
		}})
	if err != nil {
		return nil, nil, err
	}

	all := slices.Concat(got.responses...)
	slices.Sort(all)
	return slices.Compact(all), got.warnings(s.mint, s.maxt), nil
}

// warnings returns the reasons why the responses may lack samples in [mint, maxt].
func (g gathered[T]) warnings(mint, maxt int64) annotations.Annotations {
	all := gapWarnings(g.ring, g.zones, mint, maxt)
	if g.unverified {
		all.Add(errUnverified)
	}
	return all
}

// gatherInSession sends a request to a quorum of ingester zones, using the ring snapshot from the
// start of the query. If too few zones respond, the error wraps tiered.ErrRetry. The caller must
// then restart the query, which uses the current ring and waits for unavailable ingesters.
//
// If the query skipped the Plan calls and its first request finds no quorum, gatherInSession sends
// them and repeats the request once, with the current ring. Some callers, such as a streamed remote
// read, cannot restart. This also applies to a rejection at a read limit, because only the Plan calls
// wait for a quorum. An error of these calls is returned unchanged.
func gatherInSession[T any](ctx context.Context, s *session, q request[T]) (got gathered[T], err error) {
	if s.closed {
		return got, tiered.ErrClosed
	}
	q.tenantID, q.shardSize, q.caller, q.unverified = s.tenantID, s.shardSize, s.caller, s.unverified
	q.absent = func(_ context.Context, m member, held ingesterapi.Coverage) (none T, _ error) {
		return none, s.check(m, held)
	}
	q.preferred, q.degraded = s.zones, s.degraded
	q.unplanned = s.zones == nil
	q.confirmed = s.zones
	got, err = gather(ctx, s.f, s.ring, q)
	if q.unplanned && errors.As(err, new(*quorumError)) {
		if err := s.planLate(ctx); err != nil {
			return got, err
		}
		q.preferred, q.degraded, q.unplanned = s.zones, s.degraded, false
		q.unverified = s.unverified
		q.confirmed = s.zones
		got, err = gather(ctx, s.f, s.ring, q)
	}
	if q.unplanned {
		s.zones = got.zones
	}
	if errors.As(err, new(*quorumError)) {
		err = errkind.New(errkind.Of(err), "%w: %w", tiered.ErrRetry, err)
	}
	return got, err
}

// planLate sends the Plan calls that the session skipped, and adopts the resulting ring and zones.
// The session must not have returned any data. It is unchanged after an error.
func (s *session) planLate(ctx context.Context) error {
	planned, coverage, err := s.f.open(ctx, tiered.ReplicaChoice{Caller: s.caller}, s.tenantID, s.view, s.mint, s.maxt)
	if err != nil {
		return err
	}
	// The coverage includes the floor of ingesters that have left the ring, which no response
	// reports. Coverage.Departures is irrelevant, because an unplanned query reads no blocks.
	if !coverage.Fits(s.view, s.mint) {
		return errkind.New(errkind.Unavailable, "%w: %w: ingesters may no longer have samples older than %s",
			tiered.ErrRetry, tiered.ErrIngestersChanged, formatTime(coverage.Floor))
	}

	s.ring = planned.ring
	s.zones, s.degraded, s.unverified = planned.zones, planned.degraded, planned.unverified
	return nil
}

// check returns an error if the response of m may lack samples that the query needs. It reads only
// constant fields of the session, because an abandoned call may run during planLate.
func (s *session) check(m member, held ingesterapi.Coverage) error {
	if held.RecordEpoch != 0 && held.Generation != m.entry.Generation {
		return errkind.Wrap(errkind.Unavailable, errOtherGeneration)
	}
	if held.RecordEpoch > m.maxEpoch {
		return errkind.New(errkind.Unavailable, "the ring changed after the query was planned")
	}
	if held.Fits(s.view, s.mint) {
		return nil
	}
	return errkind.New(errkind.Unavailable,
		"%w: the ingester may have no local copy of uploaded data older than %s; a retry must read that data from "+
			"the bucket (block list version %d or later)",
		tiered.ErrIngestersChanged, formatTime(held.Floor), held.DeletedVersion)
}

// stream is one ingester's response to a Select. Its first series has already been received, so
// that early errors lead to a failover. The first call of Next returns that series.
type stream struct {
	ingesterapi.Selection
	member string
	zone   string
	parent *selection // fails if this stream fails
	begun  bool
	first  bool // the response has at least one series
	// omitted is true if the response has a digest instead of its series.
	omitted bool
}

func (s *stream) Next() bool {
	if !s.begun {
		s.begun = true
		return s.first
	}
	if s.parent.err != nil {
		return false
	}
	more := s.Series.Next()
	if !more {
		s.parent.fail(s.member, s.Series.Err())
	}
	return more
}

func (s *stream) At() storage.ChunkSeries           { return s.Series.At() }
func (s *stream) Err() error                        { return s.parent.err }
func (s *stream) Warnings() annotations.Annotations { return s.Series.Warnings() }

// selection is the series set that session.Select returns. It merges the sorted series streams from
// a quorum of ingesters while they are being received, and removes the duplicate chunks that
// replication causes. It is not safe for concurrent use.
type selection struct {
	storage.ChunkSeriesSet // the merged streams, before chunks are deduplicated

	f        *Fanout
	ctx      context.Context //nolint:containedctx // The series set outlives the call of Select.
	streams  []*stream
	ends     []func() // cancel the contexts of the streams
	warnings annotations.Annotations
	lister   samplemerge.Lister
	at       storage.ChunkSeries
	err      error
}

// Select returns the matching series from the ingesters in a quorum of zones. Chunks are returned
// whole, so they may contain samples outside the query's time range. The series are valid until
// Close. They are always sorted, so that a proof cannot change which series wins a tie in topk.
func (s *session) Select(
	ctx context.Context, _ bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	if s.empty && !s.closed {
		return storage.EmptyChunkSeriesSet()
	}
	sel, err := s.start(ctx, hints, matchers)
	if err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	return sel
}

// start opens the series streams of one complete zone or of a quorum of zones, and merges them.
func (s *session) start(
	ctx context.Context, hints *storage.SelectHints, matchers []*labels.Matcher,
) (*selection, error) {
	if s.closed {
		return nil, tiered.ErrClosed
	}
	sel := &selection{f: s.f, ctx: ctx}
	opened, err := s.openOneZone(ctx, sel, hints, matchers)
	if err == nil && !opened {
		err = s.openQuorum(ctx, sel, hints, matchers)
	}
	if err != nil {
		sel.close()
		return nil, err
	}

	sets := make([]storage.ChunkSeriesSet, len(sel.streams))
	for i, st := range sel.streams {
		sets[i] = st
	}
	sel.ChunkSeriesSet = samplemerge.Sets(sets, 0)
	s.open = append(s.open, sel)
	return sel, nil
}

// openStreams sends a Select to the ingesters in a quorum of zones, and adds the responses that can have
// series to sel. requestFor returns the DigestRequest for an ingester, or false if sel already has all series
// of that ingester. Several goroutines call it, also after openStreams has returned.
func (s *session) openStreams(
	ctx context.Context, sel *selection, hints *storage.SelectHints, matchers []*labels.Matcher,
	requestFor func(member) (ingesterapi.DigestRequest, bool),
) (gathered[*stream], error) {
	got, err := gatherInSession(ctx, s, request[*stream]{
		op:   "select",
		drop: closeStream,
		call: func(ctx context.Context, m member) (st *stream, _ error) {
			digest, needed := requestFor(m)
			if !needed {
				return st, nil
			}
			return s.openStream(ctx, sel, m, digest, hints, matchers)
		},
	})
	if err != nil {
		return got, err
	}

	if s.hasOtherZone(got.zones) {
		s.uncacheable = true // The plan has no write counts for this zone.
	}
	sel.ends = append(sel.ends, got.end)
	sel.warnings.Merge(got.warnings(s.mint, s.maxt))
	for _, st := range got.responses {
		if st == nil || st.omitted {
			closeStream(st)
		} else {
			sel.streams = append(sel.streams, st)
		}
	}
	return got, nil
}

// openStream sends a Select to one ingester, and checks the response. It is safe for concurrent use.
func (s *session) openStream(
	ctx context.Context, sel *selection, m member, digest ingesterapi.DigestRequest, hints *storage.SelectHints,
	matchers []*labels.Matcher,
) (*stream, error) {
	found, err := m.SelectWithDigest(ctx, s.tenantID, s.view, s.mint, s.maxt, digest, hints, matchers...)
	if err != nil {
		return nil, err
	}
	st := &stream{
		Selection: found, member: m.entry.ID, zone: m.zone, parent: sel,
		first: found.Series.Next(), omitted: digest.Only && found.Digest != nil,
	}
	if err := cmp.Or(found.Series.Err(), s.check(m, found.Held)); err != nil {
		st.Close()
		return nil, err
	}
	return st, nil
}

// timeRange returns the time range of a Select.
func (s *session) timeRange(hints *storage.SelectHints) (mint, maxt int64) {
	if hints == nil {
		return s.mint, s.maxt
	}
	return hints.Start, hints.End
}

// hasOtherZone reports whether zones has a zone that is not in s.zones.
func (s *session) hasOtherZone(zones []string) bool {
	return slices.ContainsFunc(zones, func(zone string) bool { return !slices.Contains(s.zones, zone) })
}

func closeStream(st *stream) {
	if st != nil { // An ingester that does not hold the tenant has no stream.
		st.Close()
	}
}

func (sel *selection) close() {
	for _, st := range sel.streams {
		st.Close()
	}
	for _, end := range sel.ends {
		end()
	}
}

// fail records the error that ended an ingester's stream. It does nothing if err is nil.
func (sel *selection) fail(member string, err error) {
	switch {
	case err == nil:
	case sel.ctx.Err() != nil:
		sel.err = fmt.Errorf("ingester %s: %w", member, context.Cause(sel.ctx))
	default:
		sel.f.metrics.interrupted.Inc()
		sel.f.avoid(member)
		sel.err = interruptedStreamError(member, err)
	}
}

// Next implements storage.ChunkSeriesSet. It returns false as soon as any ingester's stream fails.
func (sel *selection) Next() bool {
	if sel.err != nil || !sel.ChunkSeriesSet.Next() || sel.err != nil {
		return false
	}

	var err error
	if sel.at, err = sel.lister.List(sel.ChunkSeriesSet.At()); err != nil {
		// Remote chunks arrive together with their series, so only the in-process ingester can fail
		// here.
		local := slices.IndexFunc(sel.streams, func(st *stream) bool { return st.Local })
		sel.fail(sel.streams[max(local, 0)].member, err)
	}
	return sel.err == nil
}

func (sel *selection) At() storage.ChunkSeries { return sel.at }

// Err implements storage.ChunkSeriesSet. It returns an error if any ingester's response was
// incomplete.
func (sel *selection) Err() error { return sel.err }

func (sel *selection) Warnings() annotations.Annotations {
	var all annotations.Annotations
	all.Merge(sel.warnings)
	return all.Merge(sel.ChunkSeriesSet.Warnings())
}
