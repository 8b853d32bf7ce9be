package rpc

import (
	"context"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

const (
	// maxBatchBytes bounds what is pushed at once: beyond it the cost of a push is nothing beside that of its samples.
	maxBatchBytes = 1 << 20
	// maxConcurrentPushes bounds the pushes that run. Those of one tenant follow one another anyway; a push that waits for the
	// tenant's disk must not hold up others.
	maxConcurrentPushes = 32
	// sampleBytes is about what a sample takes that is not encoded: in the batch with its series, and as much in the ingester
	// during the push. Pushes much larger than the processor's caches cost more for each sample.
	sampleBytes = 144
	// keptFloats is how large a batch may become and yet be kept for the next one.
	keptFloats = 256 << 10
)

// Pusher stores batches: an ingester.
type Pusher interface {
	Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error
}

// queue is whose sections are pushed together, and how they are stored.
type queue struct {
	tenant      string
	inOrderOnly bool
}

// queuedSection is a section that waits to be stored.
type queuedSection struct {
	queue

	data      []byte             // encoded; or
	batch     *ingesterapi.Batch // of a sender in this process
	tsdbEpoch uint64
	deadline  time.Time
	span      tracing.Span // from the arrival to the answer
	result    ingesterapi.PushResult
	done      func(*ingesterapi.PushResult, error) // the verdict is valid during the call
}

// size is about how many bytes the section takes.
func (s *queuedSection) size() int {
	if s.batch == nil {
		return len(s.data)
	}
	return sampleBytes * (len(s.batch.Floats) + len(s.batch.Histograms) + len(s.batch.Exemplars))
}

// expired answers a section whose sender does not wait any more.
func (s *queuedSection) expired() bool {
	if time.Now().Before(s.deadline) {
		return false
	}
	s.answer(nil, errkind.Wrap(errkind.Unavailable, errTimeout))
	return true
}

func (s *queuedSection) answer(r *ingesterapi.PushResult, err error) {
	if s.span.Recording() {
		s.span.String("tenant", s.tenant)
		s.span.Fail(err)
		s.span.End()
	}
	s.done(r, err)
}

// batcher pushes the sections of a tenant that arrived while a push of it ran together: one append lock, one commit and one
// record in the log for all of them. Tenants are served side by side, and what is stored in order only by itself.
type batcher struct {
	pusher  Pusher
	log     *slog.Logger
	permits chan struct{}
	pool    sync.Pool      // of *combinedPush
	working sync.WaitGroup // a goroutine for each queue in waiting

	mu      sync.Mutex
	waiting map[queue][]*queuedSection
}

func newBatcher(pusher Pusher, log *slog.Logger) *batcher {
	return &batcher{
		pusher: pusher, log: log, permits: make(chan struct{}, maxConcurrentPushes), waiting: map[queue][]*queuedSection{},
		pool: sync.Pool{New: func() any { return &combinedPush{} }},
	}
}

// put takes a section over. It never waits; who calls bounds what is put.
func (c *batcher) put(s *queuedSection) {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting, running := c.waiting[s.queue]
	c.waiting[s.queue] = append(waiting, s)
	if !running {
		c.working.Go(func() {
			for c.pushWaiting(s.queue) {
			}
		})
	}
}

// pushWaiting pushes what waits in a queue; false when that is nothing.
func (c *batcher) pushWaiting(q queue) bool {
	c.permits <- struct{}{}
	defer func() { <-c.permits }()
	c.mu.Lock()
	sections := c.waiting[q]
	if len(sections) > 0 {
		c.waiting[q] = nil
	} else {
		delete(c.waiting, q)
	}
	c.mu.Unlock()
	if len(sections) == 0 {
		return false
	}
	for {
		sections = slices.DeleteFunc(sections, (*queuedSection).expired)
		if len(sections) == 0 {
			return true
		}
		n := fitting(sections)
		c.push(sections[:n])
		sections = sections[n:]
	}
}

// fitting returns how many of the first sections fit into one batch, by size and by the epoch of their references.
func fitting(sections []*queuedSection) int {
	size, epoch := 0, uint64(0)
	for i, s := range sections {
		size += s.size()
		if i > 0 && size > maxBatchBytes || s.tsdbEpoch != 0 && epoch != 0 && s.tsdbEpoch != epoch {
			return i
		}
		epoch = max(epoch, s.tsdbEpoch)
	}
	return len(sections)
}

// push stores sections of a queue together and answers each. When one of them may be to blame for an error, they are stored one
// by one.
func (c *batcher) push(sections []*queuedSection) {
	w, _ := c.pool.Get().(*combinedPush)
	err := c.store(w, sections)
	if err != nil && len(sections) > 1 && !errkind.Of(err).Retry() {
		for i := range sections {
			c.push(sections[i : i+1])
		}
		return
	}
	for _, s := range sections {
		if err != nil {
			s.answer(nil, err)
		} else {
			s.answer(&s.result, nil)
		}
	}
	if cap(w.batch.Floats) <= keptFloats && cap(w.batch.Series) <= keptFloats && err == nil {
		w.batch.Reset()
		w.result.Reset()
		c.pool.Put(w)
	}
}

// combinedPush is the memory of a push.
type combinedPush struct {
	decoder ingesterapi.SectionDecoder
	batch   ingesterapi.Batch
	ends    []int // where the series of each section end
	result  ingesterapi.PushResult
}

// store pushes sections as one batch and fills their results. The last deadline of them holds for it. A panic is an error: it
// must not end the process, nor fail other tenants.
func (c *batcher) store(w *combinedPush, sections []*queuedSection) (err error) {
	tenantID := sections[0].tenant
	defer func() {
		if p := recover(); p != nil {
			c.log.Error("push panicked", "tenant", tenantID, "panic", p, "stack", string(debug.Stack()))
			err = errkind.New(errkind.Internal, "internal error: a push panicked; the log of the ingester has the details")
		}
	}()
	b, latest := &w.batch, time.Time{}
	b.InOrderOnly, w.ends = sections[0].inOrderOnly, w.ends[:0]
	for _, s := range sections {
		if err := w.add(s); err != nil {
			return err
		}
		b.TSDBEpoch = max(b.TSDBEpoch, s.tsdbEpoch) // one of them is 0, or they are equal
		w.ends = append(w.ends, len(b.Series))
		if s.deadline.After(latest) {
			latest = s.deadline
		}
	}
	ctx, cancel := context.WithDeadline(traceContext(sections), latest)
	defer cancel()
	if err := c.pusher.Push(ctx, tenantID, b, &w.result); err != nil {
		return err
	}
	if err := w.result.Check(b); err != nil { // a section's part counts as stored what is not named
		return err
	}
	from := 0
	for i, s := range sections {
		s.result = w.result.Part(b, from, w.ends[i])
		from = w.ends[i]
	}
	return nil
}

// add adds a section to the batch. Histograms of a sender in this process are copied: the TSDB changes spans and buckets of
// one that it appends, and keeps it, while the sender's are encoded for other replicas.
func (w *combinedPush) add(s *queuedSection) error {
	if s.batch == nil {
		return w.decoder.Decode(s.data, &w.batch)
	}
	before := len(w.batch.Histograms)
	for i := range s.batch.Series {
		f, h, x := s.batch.Start(i)
		in := &s.batch.Series[i]
		w.batch.Add(in.Ref, in.Labels, s.batch.Floats[f:in.FloatsEnd], s.batch.Histograms[h:in.HistogramsEnd],
			s.batch.Exemplars[x:in.ExemplarsEnd])
	}
	w.batch.Metadata = append(w.batch.Metadata, s.batch.Metadata...)
	for i := range w.batch.Histograms[before:] {
		h := &w.batch.Histograms[before+i]
		if h.H != nil {
			h.H = h.H.Copy()
		} else {
			h.FH = h.FH.Copy()
		}
	}
	return nil
}

// traceContext returns a context of the trace that a push belongs to: that of the first section which is traced. Each other one
// says in its span where the push is to be found.
func traceContext(sections []*queuedSection) context.Context {
	var first tracing.Span
	for _, s := range sections {
		switch {
		case !s.span.Recording():
			continue
		case first.Recording():
			s.span.String("stored_with", first.TraceID())
		default:
			first = s.span
		}
		s.span.Int("sections", int64(len(sections)))
	}
	return first.Context(context.Background())
}

// Local is the ingester of this process behind the same method as a Peer: it gets batches without their being encoded. What
// waits for a tenant is pushed together. Safe for concurrent use.
type Local struct{ batcher *batcher }

// NewLocal returns a peer that pushes into pusher. It starts nothing.
func NewLocal(pusher Pusher, log *slog.Logger) *Local { return &Local{newBatcher(pusher, log)} }

// Send is as Peer.Send. After the deadline of ctx the push is not begun any more; one that has begun is waited for.
func (l *Local) Send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
	err := tenant.ValidateID(tenantID)
	if ctx.Err() != nil {
		err = errkind.Wrap(errkind.Unavailable, context.Cause(ctx))
	}
	if err != nil {
		done(nil, err)
		return
	}
	s := &queuedSection{batch: b, queue: queue{tenantID, b.InOrderOnly}, tsdbEpoch: b.TSDBEpoch, deadline: deadlineOf(ctx), done: done}
	_, s.span = tracing.Start(ctx, "ingester.section")
	l.batcher.put(s)
}

// Close waits until every batch has its answer. Nothing may be sent any more.
func (l *Local) Close() error {
	l.batcher.working.Wait()
	return nil
}
