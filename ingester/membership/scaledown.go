package membership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// drainInterval is how often a draining ingester flushes its remaining samples.
	drainInterval = 5 * time.Second
	// announceInterval is how often the upload progress is announced in the ring. The progress
	// matters on a scale of hours, and each announcement is gossiped to all members.
	announceInterval = 30 * time.Second
	// leaveTimeout limits how long shutdown waits for the release of the disk. After the timeout, the
	// disk stays in the record.
	leaveTimeout = 10 * time.Minute
)

// scaleDown is the state of a scale-down. The ingester is READ_ONLY from Prepare on, and retires its disk
// when the process stops.
type scaleDown struct {
	wake chan struct{} // triggers a flush

	mtx        sync.Mutex   // serializes changes of the following fields
	preparedAt atomic.Int64 // time of Prepare in Unix milliseconds, or 0
	leaving    atomic.Bool
	lastErr    error // result of the last flush
}

// publishProgress announces up to which time the ingester has uploaded its samples, until ctx is done.
// During a scale-down, it also uploads the remaining samples.
func (m *Membership) publishProgress(ctx context.Context) error {
	var announcedAt time.Time
	for range service.Ticks(ctx, service.Schedule{Interval: drainInterval, AtStart: true, Wake: m.scaleDown.wake}) {
		if m.scaleDown.preparedAt.Load() != 0 {
			m.flushAll(ctx)
		} else if time.Since(announcedAt) < announceInterval {
			continue
		}
		announcedAt = time.Now()
		if shipped := m.opts.Ingester.ShippedUpTo(); m.node.Self().ShippedUpTo != shipped {
			m.node.Update(func(self *ring.Member) { self.ShippedUpTo = shipped })
		}
	}
	return ctx.Err()
}

// flushAll uploads the ingester's samples, and saves the outcome for Status.
func (m *Membership) flushAll(ctx context.Context) {
	err := m.opts.Ingester.FlushAll(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		m.log.Warn("uploading the ingester's samples before shutdown failed, retrying", "err", err)
	}
	m.scaleDown.mtx.Lock()
	defer m.scaleDown.mtx.Unlock()
	m.scaleDown.lastErr = err
}

// leaveIfPrepared retires the disk and waits for its release, if an operator has prepared a scale-down.
func (m *Membership) leaveIfPrepared() (left bool, _ error) {
	m.scaleDown.mtx.Lock()
	m.scaleDown.leaving.Store(m.scaleDown.preparedAt.Load() != 0 && m.disk.state.Load().readable())
	m.scaleDown.mtx.Unlock()
	if !m.scaleDown.leaving.Load() {
		if m.scaleDown.preparedAt.Load() != 0 && m.disk.state.Load().self != nil {
			m.log.Error("the ingester cannot leave the ring, so keep its disk", "reason", m.node.NotActive())
		}
		return false, nil
	}
	m.announce()
	m.log.Info("leaving the ring")

	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	for logged := time.Now(); ; {
		var err error
		pause := minRetry
		switch self := m.disk.state.Load().self; {
		case self == nil:
			return true, m.spread(ctx, m.disk.Record())
		case self.Retired == 0:
			if err = m.update(ctx, m.retireSelf); err != nil {
				pause = maxRetry
			}
		}
		if time.Since(logged) >= drainInterval {
			logged = time.Now()
			m.log.Info("waiting to leave the ring", "waits", m.node.Ring().Waits(), "err", err)
		}
		if service.Wait(ctx, pause) != nil {
			return false, fmt.Errorf("the ingester has not left the ring, so keep its disk: %w",
				cmp.Or(err, errors.New(strings.Join(m.node.Problems(), ". "))))
		}
	}
}

func (m *Membership) retireSelf(next *record.Record) error {
	self := next.Find(m.disk.dir.StorageID())
	if self == nil || self.Retired != 0 {
		return recordstore.ErrUnchanged
	}
	next.Retire(self)
	return nil
}

// forgetCluster lets a released disk join any cluster, with any instance ID and zone.
func (m *Membership) forgetCluster() error {
	m.log.Info("left the ring after uploading all samples")
	return errors.Join(fsutil.Remove(m.preparedPath()), fsutil.Remove(m.receipts.Path), m.disk.dir.LeaveRing(),
		m.disk.update(func(s *state) { s.Record, s.Introduced = nil, 0 }))
}

func (m *Membership) preparedPath() string { return filepath.Join(m.disk.dir.Path(), preparedName) }

// preparedName is the name of the file that records that an operator has requested a scale-down of
// this ingester, so that the request survives a restart.
const preparedName = "prepare-shutdown.json"

type preparedFile struct {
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
	// stopped now, it leaves the ring as soon as the other zones know of that.
	Emptied bool `json:"emptied"`
	// UnshippedTenants lists the tenants that may have samples that are not in the bucket.
	UnshippedTenants []string `json:"unshipped_tenants"`
	InflightPushes   int      `json:"inflight_pushes"`
	ShippedUpToMs    int64    `json:"shipped_up_to_ms"`
	// Error is the error of the last flush, if it failed.
	Error string `json:"error,omitempty"`
}

// loadPrepared makes the ingester read-only if an operator requested a scale-down (see Prepare)
// before the last restart. Call it once, before the ingester can receive requests.
func (m *Membership) loadPrepared() error {
	var file preparedFile
	err := fsutil.ReadJSON(m.preparedPath(), &file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil && !errors.Is(err, fsutil.ErrCorrupt) { // A corrupt file still marks a prepared shutdown.
		return fmt.Errorf("read shutdown marker %s: %w; remove the file to start as an ACTIVE member",
			m.preparedPath(), err)
	}

	m.scaleDown.mtx.Lock()
	defer m.scaleDown.mtx.Unlock()
	m.scaleDown.preparedAt.Store(max(1, file.SinceMs))
	m.opts.Ingester.SetReadOnly(true)
	m.log.Info("ingester starts read-only because prepare-shutdown was requested before the restart",
		"since", file.SinceMs)
	return nil
}

// Prepare makes the ingester read-only and starts uploading all of its samples in the background.
// It is idempotent.
func (m *Membership) Prepare() error {
	m.scaleDown.mtx.Lock()
	defer m.scaleDown.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.scaleDown.preparedAt.Load() != 0 {
		return err
	}

	file := preparedFile{SinceMs: m.opts.Now().UnixMilli()}
	if err := fsutil.WriteJSON(m.preparedPath(), file); err != nil {
		return fmt.Errorf("prepare shutdown: %w", err)
	}
	m.scaleDown.preparedAt.Store(file.SinceMs)
	m.announce()
	m.opts.Ingester.SetReadOnly(true)
	m.log.Info("prepared for shutdown, rejecting writes and uploading all samples")

	select {
	case m.scaleDown.wake <- struct{}{}:
	default:
	}
	return nil
}

// Cancel aborts a scale-down that was started with Prepare, so that the ingester is ACTIVE and
// accepts writes again. It is idempotent. It returns an error if the ingester is already leaving
// the ring.
func (m *Membership) Cancel() error {
	m.scaleDown.mtx.Lock()
	defer m.scaleDown.mtx.Unlock()
	if err := m.checkActive(); err != nil || m.scaleDown.preparedAt.Load() == 0 {
		return err
	}

	if err := fsutil.Remove(m.preparedPath()); err != nil {
		return fmt.Errorf("cancel shutdown: %w", err)
	}
	m.scaleDown.preparedAt.Store(0)
	m.scaleDown.lastErr = nil
	m.opts.Ingester.SetReadOnly(false)
	m.announce()
	m.log.Info("prepared shutdown canceled")
	return nil
}

// checkActive returns an error unless the member is ACTIVE or READ_ONLY. The caller must hold
// m.scaleDown.mtx.
func (m *Membership) checkActive() error {
	var self ring.Member
	if m.describe(&self); self.State != ring.Active && self.State != ring.ReadOnly {
		return errkind.New(errkind.Unavailable, "ingester is %s, but must be ACTIVE or READ_ONLY", self.State)
	}
	return nil
}

// Status returns the progress of the scale-down that Prepare started.
func (m *Membership) Status() Status {
	tenants, pushes := m.opts.Ingester.Unshipped()
	shipped := m.opts.Ingester.ShippedUpTo()
	m.scaleDown.mtx.Lock()
	defer m.scaleDown.mtx.Unlock()
	if tenants == nil {
		tenants = []string{}
	}
	since := m.scaleDown.preparedAt.Load()
	s := Status{
		Prepared: since != 0, SinceMs: since, State: m.node.Self().State,
		Emptied:          since != 0 && len(tenants) == 0 && pushes == 0,
		UnshippedTenants: tenants, InflightPushes: pushes, ShippedUpToMs: shipped,
	}
	if m.scaleDown.lastErr != nil {
		s.Error = m.scaleDown.lastErr.Error()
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
