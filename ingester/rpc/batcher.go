package rpc

import (
	"cmp"
	"context"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	// maxBatchBytes limits how many bytes of queued write requests are combined into one append to
	// a tenant's TSDB. Above this size, the fixed cost of an append is negligible compared with the
	// cost of its samples.
	maxBatchBytes = 1 << 20
	// maxConcurrentPushes limits the number of concurrent pushes. The pushes of one queue always
	// run sequentially. The concurrency keeps a push that waits for one tenant's disk I/O from
	// delaying other tenants. It also limits the tenants that can share one sync of the WAL.
	maxConcurrentPushes = 128
	// sampleBytes is the approximate memory use of a decoded sample, counting both the batch and
	// the ingester during the push. Pushes that are much larger than the CPU caches cost more per
	// sample.
	sampleBytes = 144
	// maxPooledFloats is the largest capacity, in floats or series, of a batch that is returned to
	// the pool.
	maxPooledFloats = 256 << 10
)

// Pusher stores a batch of samples for a tenant. It is implemented by the ingester.
type Pusher interface {
	Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error
}

// queueKey identifies a queue of write requests that can be combined into one append. The requests
// have the same tenant, and either all or none of them allow out-of-order samples.
type queueKey struct {
	tenant      string
	inOrderOnly bool
}

// queuedSection is a batch of samples from one client that is waiting to be pushed to the ingester.
type queuedSection struct {
	queueKey

	data         []byte             // the encoded section, if it came over the network
	batch        *ingesterapi.Batch // the batch itself, if the client is in this process
	tsdbEpoch    uint64
	recordEpoch  uint64
	lastDeletion int64
	deadline     time.Time
	span         tracing.Span // lasts from arrival to response
	result       ingesterapi.PushResult
	done         func(*ingesterapi.PushResult, error) // the result is valid only during the call
}

// size returns the size in bytes of a batch of samples that is waiting in the queue. For an encoded
// batch, this is the length of the encoding. A batch that was created in this process is not
// encoded, so its memory size is estimated.
func (s *queuedSection) size() int {
	if s.batch == nil {
		return len(s.data)
	}
	return sampleBytes * (len(s.batch.Floats) + len(s.batch.Histograms) + len(s.batch.Exemplars))
}

// failIfExpired fails the queued batch of samples with a timeout error if its deadline has passed,
// and reports whether it did.
func (s *queuedSection) failIfExpired() bool {
	if time.Now().Before(s.deadline) {
		return false
	}
	s.complete(nil, errkind.Wrap(errkind.Unavailable, errTimeout))
	return true
}

// complete delivers the result or error of a queued batch of samples to the client that sent it,
// and ends its tracing span.
func (s *queuedSection) complete(r *ingesterapi.PushResult, err error) {
	if s.span.Recording() {
		s.span.String("tenant", s.tenant)
		s.span.Fail(err)
		s.span.End()
	}
	s.done(r, err)
}

// batcher combines concurrent writes of a tenant to reduce their cost. Batches of samples that
// arrive during a running append are queued, and then appended together with one lock acquisition,
// one commit and one WAL record.
//
// Each tenant has its own queue, and a second one for batches that forbid out-of-order samples. The
// queues are served concurrently.
type batcher struct {
	pusher    Pusher
	self      Self // nil if the ingester is not in a cluster
	log       *slog.Logger
	pushSlots chan struct{}
	pool      sync.Pool      // of *combinedPush
	working   sync.WaitGroup // tracks one goroutine per queue in waiting

	mu      sync.Mutex
	waiting map[queueKey][]*queuedSection
}

func newBatcher(pusher Pusher, self Self, log *slog.Logger) *batcher {
	return &batcher{
		pusher:    pusher,
		self:      self,
		log:       log,
		pushSlots: make(chan struct{}, maxConcurrentPushes),
		waiting:   map[queueKey][]*queuedSection{},
		pool:      sync.Pool{New: func() any { return &combinedPush{} }},
	}
}

// put queues a batch of samples for the ingester and takes ownership of it. It never blocks, so the
// caller must limit the amount of queued data.
func (c *batcher) put(s *queuedSection) {
	if err := c.admit(s); err != nil {
		s.complete(nil, err)
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	waiting, running := c.waiting[s.queueKey]
	c.waiting[s.queueKey] = append(waiting, s)
	if !running {
		c.working.Go(func() {
			for c.pushWaiting(s.queueKey) {
			}
		})
	}
}

func (c *batcher) admit(s *queuedSection) error {
	if c.self == nil {
		return nil
	}
	return c.self.CheckWrite(s.recordEpoch)
}

// pushWaiting stores all batches of samples that are waiting in queue q. If there are none, it
// removes the queue and returns false.
func (c *batcher) pushWaiting(q queueKey) bool {
	c.pushSlots <- struct{}{}
	defer func() { <-c.pushSlots }()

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
		sections = slices.DeleteFunc(sections, (*queuedSection).failIfExpired)
		if len(sections) == 0 {
			return true
		}
		n := countCombinable(sections)
		c.push(sections[:n])
		sections = sections[n:]
	}
}

// countCombinable returns how many sample batches at the front of the queue can be written to the
// TSDB in one append. The combined size is limited to maxBatchBytes. Batches from before and after
// a reopening of the TSDB are never combined, because reopening changes the series IDs.
func countCombinable(sections []*queuedSection) int {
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

// push combines queued batches of one tenant into a single append, and delivers each result to its
// client. If the append fails with a non-retryable error, push retries the batches one by one, so
// that a bad batch does not fail the rest.
func (c *batcher) push(sections []*queuedSection) {
	w, _ := c.pool.Get().(*combinedPush)
	err := c.store(w, sections)
	if err != nil && len(sections) > 1 && !errkind.Of(err).Retry() {
		for i := range sections {
			c.push(sections[i : i+1])
		}
		return
	}

	if err == nil && c.self != nil {
		err = c.self.Committed()
	}
	for _, s := range sections {
		// The upload for a fence that has arrived in the meantime may lack these samples.
		if err := cmp.Or(err, c.admit(s)); err != nil {
			s.complete(nil, err)
		} else {
			s.complete(&s.result, nil)
		}
	}

	if cap(w.batch.Floats) <= maxPooledFloats && cap(w.batch.Series) <= maxPooledFloats && err == nil {
		w.batch.Reset()
		w.result.Reset()
		c.pool.Put(w)
	}
}

// combinedPush holds reusable buffers for merging the samples of several write requests, so that
// they can be written to the TSDB together.
type combinedPush struct {
	decoder ingesterapi.SectionDecoder
	batch   ingesterapi.Batch
	ends    []int // end index in batch.Series of each section
	result  ingesterapi.PushResult
}

// store combines several queued write requests of one tenant into a single push to the ingester,
// and sets the result of each request. The push uses the latest deadline among the requests. A
// panic is returned as an error, so that it cannot crash the process or affect other tenants.
func (c *batcher) store(w *combinedPush, sections []*queuedSection) (err error) {
	tenantID := sections[0].tenant
	defer func() {
		if p := recover(); p != nil {
			c.log.Error("push panicked", "tenant", tenantID, "panic", p, "stack", string(debug.Stack()))
			err = errkind.New(errkind.Internal, "internal error: push panicked, see the ingester's log for details")
		}
	}()

	b, latest := &w.batch, time.Time{}
	b.InOrderOnly, w.ends = sections[0].inOrderOnly, w.ends[:0]
	for _, s := range sections {
		if err := w.add(s); err != nil {
			return err
		}
		b.TSDBEpoch = max(b.TSDBEpoch, s.tsdbEpoch) // The epochs are equal, or one of them is 0.
		b.LastDeletion = max(b.LastDeletion, s.lastDeletion)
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
	if err := w.result.Check(b); err != nil { // Part would count samples without an outcome as stored.
		return err
	}

	from := 0
	for i, s := range sections {
		s.result = w.result.Part(b, from, w.ends[i])
		from = w.ends[i]
	}
	return nil
}

// add appends the samples of one queued write request to a batch that combines several requests.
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
	w.batch.HasOrigins = w.batch.HasOrigins || s.batch.HasOrigins

	// The request comes from this process, so copy its histograms. The TSDB modifies and retains
	// appended histograms, while the sender may still be encoding them for other replicas.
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

// traceContext returns the tracing context for a TSDB append that combines several write requests.
// The append can belong to only one trace, so it joins that of the first traced request. The spans
// of the other requests get that trace's ID as an attribute.
func traceContext(sections []*queuedSection) context.Context {
	var first tracing.Span
	for _, s := range sections {
		switch {
		case !s.span.Recording():
			continue
		case first.Recording():
			s.span.String("first_trace_id", first.TraceID())
		default:
			first = s.span
		}
		s.span.Int("sections", int64(len(sections)))
	}
	return first.Context(context.Background())
}

// Local sends batches to the ingester in this process, without encoding them. It has the same Send
// method as Peer. Batches that are waiting for the same tenant are combined into one push. Local is
// safe for concurrent use.
type Local struct{ batcher *batcher }

// NewLocal returns a client for the ingester in the same process. The client passes samples to
// pusher if self, which may be nil, admits them. NewLocal starts no goroutines.
func NewLocal(pusher Pusher, self Self, log *slog.Logger) *Local {
	return &Local{newBatcher(pusher, self, log)}
}

// Send writes a batch of samples to the ingester that runs in this process, and passes the result
// to the "done" callback. It is the in-process equivalent of [Peer.Send]. If the deadline of ctx
// passes while the write is queued, the write is skipped. A write that has started always reports
// its own result, even after the deadline.
func (l *Local) Send(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
) {
	err := tenant.ValidateID(tenantID)
	if ctx.Err() != nil {
		err = errkind.Wrap(errkind.Unavailable, context.Cause(ctx))
	}
	if err != nil {
		done(nil, err)
		return
	}

	s := &queuedSection{
		batch:        b,
		queueKey:     queueKey{tenantID, b.InOrderOnly},
		tsdbEpoch:    b.TSDBEpoch,
		recordEpoch:  b.RecordEpoch,
		lastDeletion: b.LastDeletion,
		deadline:     deadlineOf(ctx),
		done:         done,
	}
	_, s.span = tracing.Start(ctx, "ingester.section")
	l.batcher.put(s)
}

// Close waits until the ingester has processed all samples that were passed to Send. Send must not
// be called afterwards.
func (l *Local) Close() error {
	l.batcher.working.Wait()
	return nil
}
