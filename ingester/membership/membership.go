// Package membership owns what an ingester says of itself in the ring once it is ACTIVE: how far it has shipped, that it
// is being drained, that it has left. It refuses to hold samples or to gossip: package ingester does the one, ring/gossip
// the other, and both are small interfaces here. Read docs/cluster.md, "More ingesters, fewer ingesters", next.
package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
)

const (
	// tickInterval is how often a draining ingester looks for what is left, and any one how far it has shipped.
	tickInterval = 5 * time.Second
	// announceInterval is how old news of that may be. They matter for hours, and each is gossip to everybody.
	announceInterval = 30 * time.Second
	// leaveTimeout bounds how long a stop waits for the bucket. What is not there by then stays on this disk, and the
	// entry in the ring.
	leaveTimeout = 10 * time.Minute
	// leaveInterval is the pause between attempts to bring the rest to the bucket.
	leaveInterval = time.Second
)

// Ingester is the ingester of this process; see package ingester for what each method promises.
type Ingester interface {
	ShippedUpTo() int64
	SetReadOnly(readOnly bool)
	Unshipped() (tenants []string, pushes int)
	FlushAll(ctx context.Context) error
	LeaveFloor() int64
}

// Member is this process in the ring, as gossip.Node has it.
type Member interface {
	Self() ring.Member
	Update(fn func(m *ring.Member))
}

// Membership keeps the entry of an ingester true. Its life begins when the member has become ACTIVE and ends before
// anything else of the process does, because a member that leaves still answers queries. Safe for concurrent use.
type Membership struct {
	ingester   Ingester
	member     Member
	markerPath string // the file that says that a shutdown is prepared
	onLeft     func() error
	now        func() time.Time
	log        *slog.Logger

	wake chan struct{} // wakes the tick; one waiting poke is enough

	mtx         sync.Mutex
	prepared    int64     // since when, in ms; 0: not
	lastErr     error     // of the last flushAll
	announcedAt time.Time // when ShippedUpTo was last announced
}

// New prepares the membership of an ingester. Nothing is read or said before LoadPrepared and Service. dir is for a file that
// survives restarts; onLeft is called when the member has left and the next start is one of a newcomer.
func New(dir string, ingester Ingester, member Member, onLeft func() error, now func() time.Time,
	log *slog.Logger,
) *Membership {
	return &Membership{
		ingester: ingester, member: member, markerPath: filepath.Join(dir, markerName), onLeft: onLeft, now: now, log: log,
		wake: make(chan struct{}, 1),
	}
}

// Service returns the membership's life. Start it when the member is ACTIVE, and stop it before all else.
func (m *Membership) Service() *service.Service {
	return service.NewService("ingester membership", service.Phases{
		Starting: m.starting, Running: m.running, Stopping: m.stopping,
	})
}

func (m *Membership) starting(context.Context) error {
	m.mtx.Lock()
	defer m.mtx.Unlock()
	shipped := m.ingester.ShippedUpTo()
	m.member.Update(func(self *ring.Member) {
		self.ShippedUpTo = shipped
		if m.prepared != 0 {
			self.State = ring.ReadOnly
		}
	})
	m.announcedAt = m.now()
	return nil
}

func (m *Membership) running(ctx context.Context) error {
	tick := time.NewTicker(tickInterval)
	defer tick.Stop()
	for {
		m.tick(ctx)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-m.wake:
		case <-tick.C:
		}
	}
}

// tick brings a draining ingester's samples to the bucket, and says how far any one has shipped.
func (m *Membership) tick(ctx context.Context) {
	m.mtx.Lock()
	prepared := m.prepared != 0
	m.mtx.Unlock()
	if prepared {
		_ = m.flushAll(ctx) // the next tick tries again
	}
	shipped := m.ingester.ShippedUpTo()
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if now := m.now(); m.prepared != 0 || now.Sub(m.announcedAt) >= announceInterval {
		m.announcedAt = now
		if m.member.Self().ShippedUpTo != shipped {
			m.member.Update(func(self *ring.Member) { self.ShippedUpTo = shipped })
		}
	}
}

// flushAll cuts and ships what can be, and remembers what went wrong unless that was the end of ctx.
func (m *Membership) flushAll(ctx context.Context) error {
	err := m.ingester.FlushAll(ctx)
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if ctx.Err() != nil {
		return m.lastErr
	}
	if err != nil {
		m.log.Warn("samples not shipped, retrying", "err", err)
	}
	m.lastErr = err
	return err
}

// stopping leaves the ring after a prepared shutdown. Any other stop is half of a restart: the samples stay on the disk,
// and the entry in the ring says so.
func (m *Membership) stopping(error) error {
	m.mtx.Lock()
	if m.prepared == 0 {
		defer m.mtx.Unlock()
		return nil
	}
	m.member.Update(func(self *ring.Member) { self.State = ring.Leaving }) // there is no way back
	m.mtx.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := m.leave(ctx); err != nil {
		m.log.Error("left the ring with unshipped samples; they stay on this disk, the next start ships them",
			"err", err)
		return err
	}
	return nil
}

// leave brings all that is held to the bucket and says then that nothing is left. Queries are answered until it returns.
func (m *Membership) leave(ctx context.Context) error {
	m.log.Info("leaving the ring")
	for {
		failure := m.flushAll(ctx)
		tenants, pushes := m.ingester.Unshipped()
		if len(tenants) == 0 && pushes == 0 { // nor can more come
			break
		}
		if err := service.Wait(ctx, leaveInterval); err != nil {
			return fmt.Errorf("leave the ring: %d tenants have samples that are not in the bucket: %w",
				len(tenants), errors.Join(failure, err))
		}
	}
	// Below the floor readers ask the bucket alone. One in the future would be above the present of all queries.
	floor := m.ingester.LeaveFloor()
	for now := m.now().UnixMilli(); now < floor; now = m.now().UnixMilli() {
		if err := service.Wait(ctx, time.Duration(floor-now)*time.Millisecond); err != nil {
			return fmt.Errorf("leave the ring: samples up to %s are ahead of the clock: %w",
				time.UnixMilli(floor).UTC().Format(time.RFC3339), err)
		}
	}
	// First the note: without it a crash at this point makes the next start an ACTIVE one, which is how it may begin, too.
	if err := errors.Join(fsutil.Remove(m.markerPath), m.onLeft()); err != nil {
		return fmt.Errorf("leave the ring: %w", err)
	}
	m.member.Update(func(self *ring.Member) {
		self.State, self.Floor, self.ShippedUpTo = ring.Left, floor, floor
	})
	m.log.Info("left the ring with everything in the bucket", "floor", time.UnixMilli(floor).UTC())
	return nil
}

// markerName is the file that says that a shutdown is prepared, so that a restart in between changes nothing.
const markerName = "prepare-shutdown.json"

type shutdownMarker struct {
	SinceMs int64 `json:"since_ms"`
}

// Status is how far a prepared shutdown is.
type Status struct {
	Prepared bool `json:"prepared"`
	// SinceMs is when it was asked for, in milliseconds since the Unix epoch.
	SinceMs int64      `json:"since_ms,omitempty"`
	State   ring.State `json:"state"`
	// Emptied says that the bucket has everything and nothing more can come: the process can be stopped, and leaves at once.
	Emptied bool `json:"emptied"`
	// UnshippedTenants are those of which the bucket is not known to have everything.
	UnshippedTenants []string `json:"unshipped_tenants"`
	PushesUnderWay   int      `json:"pushes_under_way"`
	ShippedUpToMs    int64    `json:"shipped_up_to_ms"`
	// Error is what last kept samples from the bucket.
	Error string `json:"error,omitempty"`
}

// LoadPrepared reads whether a shutdown was prepared before this start, and then refuses writes from the beginning. Call it
// once, before the ingester can be reached.
func (m *Membership) LoadPrepared() error {
	var n shutdownMarker
	err := fsutil.ReadJSON(m.markerPath, &n)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil && !errors.Is(err, fsutil.ErrDamaged) { // that the file is there says enough
		return fmt.Errorf("read %s: %w; remove it to begin as an ACTIVE member", m.markerPath, err)
	}
	m.mtx.Lock()
	defer m.mtx.Unlock()
	m.prepared = max(1, n.SinceMs)
	m.ingester.SetReadOnly(true)
	m.log.Info("still prepared for shutdown: writes are refused", "since", n.SinceMs)
	return nil
}

// Prepare makes the ingester read-only, and everything that it holds goes to the bucket. It may be repeated.
func (m *Membership) Prepare() error {
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.prepared != 0 {
		return err
	}
	n := shutdownMarker{SinceMs: m.now().UnixMilli()}
	if err := fsutil.WriteJSON(m.markerPath, n); err != nil {
		return fmt.Errorf("prepare shutdown: %w", err)
	}
	m.prepared = n.SinceMs
	m.member.Update(func(self *ring.Member) { self.State = ring.ReadOnly })
	m.ingester.SetReadOnly(true)
	m.log.Info("prepared for shutdown: writes are refused, all samples are flushed and shipped")
	select {
	case m.wake <- struct{}{}:
	default:
	}
	return nil
}

// Cancel takes Prepare back. It may be repeated, and is an error once the process is stopping.
func (m *Membership) Cancel() error {
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.prepared == 0 {
		return err
	}
	if err := fsutil.Remove(m.markerPath); err != nil {
		return fmt.Errorf("cancel shutdown: %w", err)
	}
	m.prepared, m.lastErr = 0, nil
	m.ingester.SetReadOnly(false)
	m.member.Update(func(self *ring.Member) { self.State = ring.Active })
	m.log.Info("prepared shutdown cancelled")
	return nil
}

// checkActive returns an error unless the member takes part. The caller holds the mutex.
func (m *Membership) checkActive() error {
	if state := m.member.Self().State; state != ring.Active && state != ring.ReadOnly {
		return errkind.New(errkind.Unavailable, "the member is %s", state)
	}
	return nil
}

// Status returns how far a prepared shutdown is.
func (m *Membership) Status() Status {
	tenants, pushes := m.ingester.Unshipped()
	shipped := m.ingester.ShippedUpTo()
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if tenants == nil {
		tenants = []string{}
	}
	s := Status{
		Prepared: m.prepared != 0, SinceMs: m.prepared, State: m.member.Self().State,
		Emptied:          m.prepared != 0 && len(tenants) == 0 && pushes == 0,
		UnshippedTenants: tenants, PushesUnderWay: pushes, ShippedUpToMs: shipped,
	}
	if m.lastErr != nil {
		s.Error = m.lastErr.Error()
	}
	return s
}

// ServeHTTP answers /ingester/prepare-shutdown: POST prepares, DELETE takes that back, and all of them, GET included,
// answer with the Status.
func (m *Membership) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var err error
	switch r.Method {
	case http.MethodPost:
		err = m.Prepare()
	case http.MethodDelete:
		err = m.Cancel()
	}
	var answer any = m.Status()
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(errkind.Of(err).HTTPStatus())
		answer = map[string]string{"error": err.Error()}
	}
	_ = json.NewEncoder(w).Encode(answer) // the client is gone when this fails
}
