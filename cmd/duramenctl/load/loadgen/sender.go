// Package loadgen sends the samples of a load test by remote write. New creates a Sender for a
// loadplan.Plan, and Sender.Run sends the plan and returns a Report. The samples of each series are
// sent in order, either at a fixed rate or as fast as the server accepts them. Requests are retried
// after recoverable errors.
//
// Package loadplan defines the samples, loadledger records the outcome of each request, and
// loadverify checks the stored data.
package loadgen

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/klauspost/compress/s2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/internal/service"
)

// Config controls the concurrency, rate and retries of a Sender.
type Config struct {
	// Connections is the number of concurrent requests. Each series is assigned to one connection,
	// so that its samples arrive in order.
	Connections int
	// Rate is the target rate in samples per second. 0 means no limit. After a stall, the Sender
	// exceeds the rate until it has caught up.
	Rate float64
	// Attempts is the maximum number of attempts per request. 0 means no limit. Retries are safe,
	// because they resend identical samples.
	Attempts int
	// Spread is the maximum difference in sample time between the fastest and the slowest
	// connection. Without this limit, a slow connection could fall behind the server's out-of-order
	// window, and its samples would be rejected.
	Spread time.Duration
}

// Validate checks the configuration.
func (c *Config) Validate() error {
	switch {
	case c.Connections < 1:
		return fmt.Errorf("connections must be at least 1, got %d", c.Connections)
	case c.Rate < 0 || math.IsNaN(c.Rate) || math.IsInf(c.Rate, 0):
		return fmt.Errorf("rate must be a finite number of at least 0, got %v", c.Rate)
	case c.Attempts < 0:
		return fmt.Errorf("attempts must not be negative, got %d", c.Attempts)
	case c.Spread < 0:
		return fmt.Errorf("spread must not be negative, got %s", c.Spread)
	}
	return nil
}

// Pusher sends one snappy-compressed remote write request. An error means that no response was
// received. If the error matches writeclient.ErrInvalidRequest, retrying cannot help.
// writeclient.Client implements Pusher.
type Pusher interface {
	Push(ctx context.Context, v writeclient.Version, body []byte) (writeclient.Response, error)
}

// Recorder stores the outcomes of requests. The Sender calls Claim before it sends any request of a
// scrape. It calls Record after each request, in scrape order within each chunk of series.
// loadledger.Journal implements Recorder.
type Recorder interface {
	Claim(scrape int) error
	Record(tenant, chunk, scrape int, f loadledger.Outcome) error
}

// Options holds the optional dependencies and callbacks of a Sender. All fields may be nil.
type Options struct {
	// Recorder receives the outcome of every request.
	Recorder Recorder
	// Ledger holds the outcomes of an earlier, interrupted run of the same plan. If set, the Sender
	// resumes that run.
	Ledger *loadledger.Ledger
	// OnSamples is called with the number of samples of each request that has reached its final
	// outcome. It is called concurrently.
	OnSamples func(n int)
	// OnError is called with an error message whenever an attempt fails or is rejected. It is
	// called concurrently.
	OnError func(text string)
}

var (
	// ErrUnsupportedVersion means that the server does not support remote write 2.0. The server
	// either returned status 415, or reported success without confirming that it wrote all samples.
	ErrUnsupportedVersion = errors.New("server does not support this remote write version")
	// ErrPermanent means that the server returned a non-retryable status that is unrelated to the
	// samples, such as 401 or 404. It stops the run.
	ErrPermanent = errors.New("permanent request error")
)

// Sender sends all requests of one loadplan.Plan by remote write.
type Sender struct {
	cfg  Config
	plan *loadplan.Plan
	to   []Pusher // indexed by tenant
	opts Options

	begin time.Time
	first int // earliest scrape that any chunk still has to send
	steps *lockstep
}

// New validates cfg and returns a Sender for plan. to must hold one Pusher per tenant, in the order
// of plan.Tenants.
func New(cfg Config, plan *loadplan.Plan, to []Pusher, opts Options) (*Sender, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if len(to) != len(plan.Tenants()) {
		return nil, fmt.Errorf("got %d targets for %d tenants, need one per tenant", len(to), len(plan.Tenants()))
	}
	if opts.OnSamples == nil {
		opts.OnSamples = func(int) {}
	}
	if opts.OnError == nil {
		opts.OnError = func(string) {}
	}
	return &Sender{cfg: cfg, plan: plan, to: to, opts: opts}, nil
}

// Run sends the plan and returns its statistics. It stops early if ctx is canceled, the Recorder
// fails, a request cannot be built, or the server returns a permanent error. The report is valid
// even then. Run must be called only once.
func (s *Sender) Run(ctx context.Context) (Report, error) {
	s.first = s.plan.Config().Scrapes
	for tenant := range s.plan.Tenants() {
		for chunk := range s.plan.Chunks() {
			s.first = min(s.first, s.next(tenant, chunk))
		}
	}

	s.begin = time.Now()
	workers := make([]*worker, s.cfg.Connections)
	group, ctx := errgroup.WithContext(ctx)
	s.steps = newLockstep(len(workers), max(1, int(s.cfg.Spread/s.plan.Config().Interval)))
	defer context.AfterFunc(ctx, s.steps.wake)()
	for n := range workers {
		w := &worker{Sender: s, number: n}
		w.report.Statuses = map[int]int64{}
		workers[n] = w
		group.Go(func() error {
			defer s.steps.leave(n)
			return w.run(ctx)
		})
	}

	err := group.Wait()
	total := Report{Statuses: map[int]int64{}, Took: time.Since(s.begin)}
	for _, w := range workers {
		total.add(&w.report)
	}
	return total, err
}

// next returns the first scrape to send for a tenant's chunk of series. It is 0 unless the run is
// resumed.
func (s *Sender) next(tenant, chunk int) int {
	if s.opts.Ledger == nil {
		return 0
	}
	return s.opts.Ledger.Next(tenant, chunk)
}

// worker sends the requests of one connection, one at a time.
type worker struct {
	*Sender
	number    int
	raw, body []byte
	report    Report
}

// run sends all scrapes of the chunks that are assigned to this worker.
func (w *worker) run(ctx context.Context) error {
	tenants, forgotten := len(w.plan.Tenants()), 0
	for scrape := w.first; scrape < w.plan.Config().Scrapes; scrape++ {
		if err := w.enter(ctx, scrape); err != nil {
			return err
		}

		from, to := w.plan.AliveChunks(scrape)
		for ; forgotten < from; forgotten++ {
			for tenant := range tenants {
				if w.owns(tenant, forgotten) {
					w.plan.Forget(tenant, forgotten)
				}
			}
		}

		for chunk := from; chunk < to; chunk++ {
			for tenant := range tenants {
				if !w.owns(tenant, chunk) || scrape < w.next(tenant, chunk) {
					continue
				}
				position := ((chunk-from)*tenants + tenant) * w.plan.Config().PerRequest
				if err := w.pace(ctx, scrape, position); err != nil {
					return err
				}
				if err := w.send(ctx, request{tenant, chunk, scrape}); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// owns reports whether a tenant's chunk of series is assigned to this worker.
func (w *worker) owns(tenant, chunk int) bool {
	return (chunk*len(w.plan.Tenants())+tenant)%w.cfg.Connections == w.number
}

// enter blocks until the worker may send a scrape. The slowest worker must be within Config.Spread,
// and the scrape's samples must not lie in the future. It then claims the scrape with the Recorder.
func (w *worker) enter(ctx context.Context, scrape int) error {
	if err := w.steps.enter(ctx, w.number, scrape); err != nil {
		return err
	}
	if err := service.Wait(ctx, time.Until(time.UnixMilli(w.plan.Begin(scrape+1)))); err != nil {
		return err
	}
	if w.opts.Recorder == nil {
		return nil
	}
	return w.opts.Recorder.Claim(scrape)
}

// pace blocks until the target rate allows the request at the given sample position within a
// scrape. All workers follow the same schedule, which keeps them close together.
func (w *worker) pace(ctx context.Context, scrape, position int) error {
	if w.cfg.Rate == 0 {
		return ctx.Err()
	}
	perScrape := int64(w.plan.PerScrape()) * int64(len(w.plan.Tenants()))
	before := float64(int64(scrape-w.first)*perScrape + int64(position))
	return service.Wait(ctx, time.Until(w.begin.Add(time.Duration(before/w.cfg.Rate*float64(time.Second)))))
}

// request identifies a remote write request. Each request carries one scrape of one chunk of a
// tenant's series.
type request struct{ tenant, chunk, scrape int }

// The retry delay doubles from minBackoff to maxBackoff. It is short enough to detect a restarted
// server quickly, and long enough not to overload it. A Retry-After header can extend the delay up
// to maxRetryAfter.
const (
	minBackoff    = 50 * time.Millisecond
	maxBackoff    = 2 * time.Second
	maxRetryAfter = time.Minute
)

// send sends one request, retries it as needed, and records its final outcome.
func (w *worker) send(ctx context.Context, r request) error {
	from, to := w.plan.Span(r.chunk, r.scrape)
	version := w.plan.Version(r.chunk, r.scrape)
	w.raw = w.plan.AppendRequest(w.raw[:0], r.tenant, r.chunk, r.scrape)
	w.body = s2.EncodeSnappy(w.body[:cap(w.body)], w.raw)
	w.report.Requests++

	backoff := minBackoff
	for attempt := 1; ; attempt++ {
		begin := time.Now()
		a, err := w.to[r.tenant].Push(ctx, version, w.body)
		took := time.Since(begin)
		w.report.Statuses[a.Status]++ // The status is 0 if there was no response.
		outcome, err := classify(a, err, version, to-from)
		retry := errors.Is(err, errRetry) && ctx.Err() == nil && (w.cfg.Attempts == 0 || attempt < w.cfg.Attempts)
		if err != nil && ctx.Err() == nil {
			w.opts.OnError(err.Error())
		}
		if !retry {
			w.report.record(outcome, to-from, took, err)
			w.opts.OnSamples(to - from)
			return w.finish(ctx, r, outcome, err)
		}

		w.report.Retries++
		if service.Wait(ctx, max(backoff, min(a.RetryAfter(time.Now()), maxRetryAfter))) != nil {
			w.report.record(outcome, to-from, took, err)
			return w.finish(ctx, r, outcome, err)
		}
		backoff = min(2*backoff, maxBackoff)
	}
}

// finish passes the outcome of a request to the Recorder. It returns an error if the worker must
// stop.
func (w *worker) finish(ctx context.Context, r request, outcome loadledger.Outcome, err error) error {
	if w.opts.Recorder != nil {
		if err := w.opts.Recorder.Record(r.tenant, r.chunk, r.scrape, outcome); err != nil {
			return err
		}
	}
	if errors.Is(err, ErrUnsupportedVersion) || errors.Is(err, ErrPermanent) ||
		errors.Is(err, writeclient.ErrInvalidRequest) {
		return err
	}
	return ctx.Err()
}

// errRetry marks a failed request that should be retried. errRejected marks a request whose samples
// were rejected, which must not be retried.
var (
	errRetry    = errors.New("recoverable error")
	errRejected = errors.New("samples rejected")
)

// classify maps the result of a request with n samples to an outcome. The returned error is nil
// only if the samples were acknowledged.
func classify(a writeclient.Response, err error, v writeclient.Version, n int) (loadledger.Outcome, error) {
	switch {
	case errors.Is(err, writeclient.ErrInvalidRequest):
		return loadledger.Unknown, err
	case err != nil:
		return loadledger.Unknown, fmt.Errorf("%w: %w", errRetry, err)
	case a.OK() && v == writeclient.V2:
		if written, ok := a.Written(); !ok || written != n {
			return loadledger.Unknown, fmt.Errorf("%w: remote write 2.0 request returned HTTP status %d, but the "+
				"server confirmed %d of %d samples", ErrUnsupportedVersion, a.Status, written, n)
		}
		return loadledger.Acknowledged, nil
	case a.OK():
		return loadledger.Acknowledged, nil
	case a.Retryable():
		return loadledger.Unknown, fmt.Errorf("%w: %s", errRetry, describeResponse(a))
	case v == writeclient.V2 && a.Status == http.StatusUnsupportedMediaType:
		return loadledger.Rejected, fmt.Errorf("%w: %s", ErrUnsupportedVersion, describeResponse(a))
	case rejectsSamples(a.Status):
		return loadledger.Rejected, fmt.Errorf("%w: %s", errRejected, describeResponse(a))
	default:
		return loadledger.Rejected, fmt.Errorf("%w: %s", ErrPermanent, describeResponse(a))
	}
}

// rejectsSamples reports whether status indicates a problem with the samples of this request only,
// so that later requests may still succeed.
func rejectsSamples(status int) bool {
	return status == http.StatusBadRequest || status == http.StatusRequestEntityTooLarge ||
		status == http.StatusUnprocessableEntity
}

// describeResponse formats the status and the start of the body of a response for an error message.
func describeResponse(a writeclient.Response) string {
	const maxBodyBytes = 300
	body := a.Body
	if len(body) > maxBodyBytes {
		body = body[:maxBodyBytes] + "…"
	}
	return fmt.Sprintf("server returned HTTP status %d: %s", a.Status, body)
}

// lockstep keeps a group of workers close together. It blocks a worker that would get more than
// ahead steps in front of the slowest worker.
type lockstep struct {
	ahead int

	mu    sync.Mutex
	moved *sync.Cond
	at    []int // current step of each member
}

func newLockstep(members, ahead int) *lockstep {
	l := &lockstep{ahead: ahead, at: make([]int, members)}
	l.moved = sync.NewCond(&l.mu)
	return l
}

// enter blocks until member may start step, or until ctx is canceled. The caller must arrange for
// wake to be called when ctx is canceled.
func (l *lockstep) enter(ctx context.Context, member, step int) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at[member] = step
	l.moved.Broadcast()
	for ctx.Err() == nil && step > slices.Min(l.at)+l.ahead {
		l.moved.Wait()
	}
	return ctx.Err()
}

// leave marks member as finished, so that it no longer holds back the remaining members.
func (l *lockstep) leave(member int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at[member] = math.MaxInt - l.ahead
	l.moved.Broadcast()
}

// wake wakes all blocked members, so that they recheck their contexts.
func (l *lockstep) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.moved.Broadcast()
}
