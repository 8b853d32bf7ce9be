// Package membership maintains the ring entry of an ingester after it has become ACTIVE. It
// publishes in the ring the time up to which the ingester has uploaded its samples. It also
// implements scale-down, in which the ingester becomes READ_ONLY, uploads all of its samples and
// leaves the ring.
//
// [New] returns a [Membership], whose Service runs the background work. [Membership.Prepare],
// [Membership.Cancel] and the HTTP handler control a scale-down. The package accesses the ingester
// and the gossip node only through the [Ingester] and [Member] interfaces.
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
	// tickInterval is how often the upload progress is checked and a draining ingester flushes its
	// remaining samples.
	tickInterval = 5 * time.Second
	// announceInterval is how often the upload progress is announced in the ring. The progress
	// matters on a scale of hours, and each announcement is gossiped to all members.
	announceInterval = 30 * time.Second
	// leaveTimeout limits how long shutdown waits for uploads. After the timeout, the remaining
	// samples stay on disk and the ingester stays in the ring.
	leaveTimeout = 10 * time.Minute
	// leaveInterval is the delay between flush attempts while the ingester is leaving.
	leaveInterval = time.Second
)

// Ingester is the interface through which Membership controls the ingester in the same process. See
// package ingester for the documentation of the methods.
type Ingester interface {
	ShippedUpTo() int64
	SetReadOnly(readOnly bool)
	Unshipped() (tenants []string, pushes int)
	FlushAll(ctx context.Context) error
	LeaveFloor() int64
}

// Member gives access to this process's ring entry. It is implemented by gossip.Node.
type Member interface {
	Self() ring.Member
	Update(fn func(m *ring.Member))
}

// Membership publishes in the ring how far an ingester has uploaded its samples. It also handles
// scale-down, in which the ingester uploads all samples and then leaves the ring. It is safe for
// concurrent use.
//
// Start Membership after the ingester is ACTIVE in the ring. Stop it before all other services,
// because a leaving ingester still serves queries.
type Membership struct {
	ingester   Ingester
	member     Member
	markerPath string // path of the file that marks a prepared shutdown
	onLeft     func() error
	now        func() time.Time
	log        *slog.Logger

	wake chan struct{} // triggers a tick; one pending signal is enough

	mtx         sync.Mutex
	preparedAt  int64     // time of Prepare in Unix milliseconds, or 0 if not prepared
	lastErr     error     // result of the last flushAll
	announcedAt time.Time // when ShippedUpTo was last announced
}

// New returns a Membership, which manages an ingester's participation in the hash ring. It does no
// I/O until LoadPrepared is called or the service starts. An operator's request to scale the
// ingester down is saved in dir, so that the request survives a restart.
//
// onLeft is called when the ingester leaves the ring. The callback must ensure that the ingester
// joins as a new member if it is restarted.
func New(dir string, ingester Ingester, member Member, onLeft func() error, now func() time.Time,
	log *slog.Logger,
) *Membership {
	return &Membership{
		ingester:   ingester,
		member:     member,
		markerPath: filepath.Join(dir, markerName),
		onLeft:     onLeft,
		now:        now,
		log:        log,
		wake:       make(chan struct{}, 1),
	}
}

// Service returns the service that manages the ingester's membership in the ring. Start the service
// after the ingester is ACTIVE in the ring, and stop it before all other services.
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
		if m.preparedAt != 0 {
			self.State = ring.ReadOnly
		}
	})
	m.announcedAt = m.now()
	return nil
}

func (m *Membership) running(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: tickInterval, AtStart: true, Wake: m.wake}) {
		m.tick(ctx)
	}
	return ctx.Err()
}

// tick updates a timestamp in this ingester's ring entry: the time up to which its samples have
// been uploaded to the bucket. Normally it does so at most once per announceInterval. During a
// scale-down, every call uploads the remaining samples and then updates the timestamp.
func (m *Membership) tick(ctx context.Context) {
	m.mtx.Lock()
	prepared := m.preparedAt != 0
	m.mtx.Unlock()
	if prepared {
		_ = m.flushAll(ctx) // The next tick retries.
	}

	shipped := m.ingester.ShippedUpTo()
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if now := m.now(); m.preparedAt != 0 || now.Sub(m.announcedAt) >= announceInterval {
		m.announcedAt = now
		if m.member.Self().ShippedUpTo != shipped {
			m.member.Update(func(self *ring.Member) { self.ShippedUpTo = shipped })
		}
	}
}

// flushAll compacts the ingester's samples into blocks and uploads the blocks. It returns the
// error, if any, and saves it for the Status method to report.
func (m *Membership) flushAll(ctx context.Context) error {
	err := m.ingester.FlushAll(ctx)
	m.mtx.Lock()
	defer m.mtx.Unlock()
	// An interrupted flush has no meaningful outcome, so keep and return the previous result.
	if ctx.Err() != nil {
		return m.lastErr
	}
	if err != nil {
		m.log.Warn("uploading the ingester's samples before shutdown failed, retrying", "err", err)
	}
	m.lastErr = err
	return err
}

// stopping runs when the ingester shuts down. Normally it does nothing, because the ingester is
// expected to restart with the same disk. If an operator has requested a scale-down (see Prepare),
// stopping uploads all samples and leaves the ring.
func (m *Membership) stopping(error) error {
	m.mtx.Lock()
	if m.preparedAt == 0 {
		defer m.mtx.Unlock()
		return nil
	}
	m.member.Update(func(self *ring.Member) { self.State = ring.Leaving }) // Cancel is no longer possible.
	m.mtx.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	if err := m.leave(ctx); err != nil {
		m.log.Error("leaving the ring failed, samples not yet uploaded stay on disk until the next start",
			"err", err)
		return err
	}
	return nil
}

// leave removes the ingester from the ring gracefully. It uploads all samples to the bucket and
// then sets the ingester's ring state to LEFT. The ingester serves queries until leave returns.
func (m *Membership) leave(ctx context.Context) error {
	m.log.Info("leaving the ring")
	for {
		failure := m.flushAll(ctx)
		tenants, pushes := m.ingester.Unshipped()
		if len(tenants) == 0 && pushes == 0 { // No more samples can arrive, because the ingester is read-only.
			break
		}
		if err := service.Wait(ctx, leaveInterval); err != nil {
			return fmt.Errorf("cannot leave the ring: %d tenants have samples that are not yet uploaded to "+
				"the bucket: %w", len(tenants), errors.Join(failure, err))
		}
	}

	// Queries read only the bucket below the floor. Wait until the floor is in the past, because
	// otherwise queries for current data would skip all ingesters.
	floor := m.ingester.LeaveFloor()
	for now := m.now().UnixMilli(); now < floor; now = m.now().UnixMilli() {
		if err := service.Wait(ctx, time.Duration(floor-now)*time.Millisecond); err != nil {
			return fmt.Errorf("interrupted while waiting to leave the ring; the ingester must stay until %s because "+
				"it holds samples with future timestamps: %w", time.UnixMilli(floor).UTC().Format(time.RFC3339), err)
		}
	}

	// Remove the marker before announcing LEFT. After a crash at this point, the ingester restarts
	// as ACTIVE, which is also a valid state.
	if err := errors.Join(fsutil.Remove(m.markerPath), m.onLeft()); err != nil {
		return fmt.Errorf("failed to leave the ring: %w", err)
	}
	m.member.Update(func(self *ring.Member) {
		self.State, self.Floor, self.ShippedUpTo = ring.Left, floor, floor
	})
	m.log.Info("left the ring after uploading all samples", "floor", time.UnixMilli(floor).UTC())
	return nil
}

// markerName is the name of the file that records that an operator has requested a scale-down of
// this ingester, so that the request survives a restart.
const markerName = "prepare-shutdown.json"

type shutdownMarker struct {
	SinceMs int64 `json:"since_ms"`
}

// Status describes the progress of an ingester's scale-down, as reported by
// /ingester/prepare-shutdown.
type Status struct {
	Prepared bool `json:"prepared"`
	// SinceMs is the time at which the shutdown was prepared, in milliseconds since the Unix epoch.
	SinceMs int64      `json:"since_ms,omitempty"`
	State   ring.State `json:"state"`
	// Emptied is true if all samples are in the bucket and no more can arrive. If the process is
	// stopped now, it leaves the ring immediately.
	Emptied bool `json:"emptied"`
	// UnshippedTenants lists the tenants that may have samples that are not in the bucket.
	UnshippedTenants []string `json:"unshipped_tenants"`
	InflightPushes   int      `json:"inflight_pushes"`
	ShippedUpToMs    int64    `json:"shipped_up_to_ms"`
	// Error is the error of the last flush, if it failed.
	Error string `json:"error,omitempty"`
}

// LoadPrepared makes the ingester read-only if an operator requested a scale-down (see Prepare)
// before the last restart. Call it once, before the ingester can receive requests.
func (m *Membership) LoadPrepared() error {
	var marker shutdownMarker
	err := fsutil.ReadJSON(m.markerPath, &marker)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil && !errors.Is(err, fsutil.ErrCorrupt) { // A corrupt file still marks a prepared shutdown.
		return fmt.Errorf("read shutdown marker %s: %w; remove the file to start as an ACTIVE member",
			m.markerPath, err)
	}

	m.mtx.Lock()
	defer m.mtx.Unlock()
	m.preparedAt = max(1, marker.SinceMs)
	m.ingester.SetReadOnly(true)
	m.log.Info("ingester starts read-only because prepare-shutdown was requested before the restart",
		"since", marker.SinceMs)
	return nil
}

// Prepare makes the ingester read-only and starts uploading all of its samples in the background.
// It is idempotent.
func (m *Membership) Prepare() error {
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.preparedAt != 0 {
		return err
	}

	marker := shutdownMarker{SinceMs: m.now().UnixMilli()}
	if err := fsutil.WriteJSON(m.markerPath, marker); err != nil {
		return fmt.Errorf("prepare shutdown: %w", err)
	}
	m.preparedAt = marker.SinceMs
	m.member.Update(func(self *ring.Member) { self.State = ring.ReadOnly })
	m.ingester.SetReadOnly(true)
	m.log.Info("prepared for shutdown, rejecting writes and uploading all samples")

	select {
	case m.wake <- struct{}{}:
	default:
	}
	return nil
}

// Cancel aborts a scale-down that was started with Prepare, so that the ingester is ACTIVE and
// accepts writes again. It is idempotent. It returns an error if the ingester is already leaving
// the ring.
func (m *Membership) Cancel() error {
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.preparedAt == 0 {
		return err
	}

	if err := fsutil.Remove(m.markerPath); err != nil {
		return fmt.Errorf("cancel shutdown: %w", err)
	}
	m.preparedAt, m.lastErr = 0, nil
	m.ingester.SetReadOnly(false)
	m.member.Update(func(self *ring.Member) { self.State = ring.Active })
	m.log.Info("prepared shutdown canceled")
	return nil
}

// checkActive returns an error unless the member is ACTIVE or READ_ONLY. The caller must hold
// m.mtx.
func (m *Membership) checkActive() error {
	if state := m.member.Self().State; state != ring.Active && state != ring.ReadOnly {
		return errkind.New(errkind.Unavailable, "ingester is %s, but must be ACTIVE or READ_ONLY", state)
	}
	return nil
}

// Status returns the progress of the scale-down that Prepare started.
func (m *Membership) Status() Status {
	tenants, pushes := m.ingester.Unshipped()
	shipped := m.ingester.ShippedUpTo()
	m.mtx.Lock()
	defer m.mtx.Unlock()
	if tenants == nil {
		tenants = []string{}
	}
	s := Status{
		Prepared: m.preparedAt != 0, SinceMs: m.preparedAt, State: m.member.Self().State,
		Emptied:          m.preparedAt != 0 && len(tenants) == 0 && pushes == 0,
		UnshippedTenants: tenants, InflightPushes: pushes, ShippedUpToMs: shipped,
	}
	if m.lastErr != nil {
		s.Error = m.lastErr.Error()
	}
	return s
}

// ServeHTTP handles /ingester/prepare-shutdown. A POST request prepares the ingester for
// scale-down, and a DELETE request cancels the preparation. Every successful request, including
// GET, returns the current Status as JSON.
func (m *Membership) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var err error
	switch r.Method {
	case http.MethodPost:
		err = m.Prepare()
	case http.MethodDelete:
		err = m.Cancel()
	}

	var response any = m.Status()
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(errkind.Of(err).HTTPStatus())
		response = map[string]string{"error": err.Error()}
	}
	_ = json.NewEncoder(w).Encode(response) // Encoding fails only if the client has disconnected.
}
