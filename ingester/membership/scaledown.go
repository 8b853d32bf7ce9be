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
	"github.com/duramendb/duramen/ring/diskstate"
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

// scaleDown removes the ingester from the ring. The ingester is READ_ONLY from Prepare on, and retires its disk
// when the process stops.
type scaleDown struct {
	*process

	records *recordClient
	wake    chan struct{} // triggers a flush

	mtx        sync.Mutex   // serializes changes of the following fields
	preparedAt atomic.Int64 // time of Prepare in Unix milliseconds, or 0
	leaving    atomic.Bool
	lastErr    error // result of the last flush
}

// ringState returns the state that the ingester announces.
func (s *scaleDown) ringState(disk *diskstate.State) ring.State {
	switch {
	case s.leaving.Load():
		return ring.Leaving
	case !disk.Writable():
		return ring.Joining
	case s.preparedAt.Load() != 0:
		return ring.ReadOnly
	default:
		return ring.Active
	}
}

// publishProgress announces up to which time the ingester has uploaded its samples, until ctx is done.
// During a scale-down, it also uploads the remaining samples.
func (s *scaleDown) publishProgress(ctx context.Context) error {
	var announcedAt time.Time
	for range service.Ticks(ctx, service.Schedule{Interval: drainInterval, AtStart: true, Wake: s.wake}) {
		if s.preparedAt.Load() != 0 {
			s.flushAll(ctx)
		} else if time.Since(announcedAt) < announceInterval {
			continue
		}
		announcedAt = time.Now()
		if shipped := s.opts.Ingester.ShippedUpTo(); s.node.Self().ShippedUpTo != shipped {
			s.node.Update(func(self *ring.Member) { self.ShippedUpTo = shipped })
		}
	}
	return ctx.Err()
}

// flushAll uploads the ingester's samples, and saves the outcome for Status.
func (s *scaleDown) flushAll(ctx context.Context) {
	err := s.opts.Ingester.FlushAll(ctx)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		s.log.Warn("uploading the ingester's samples before shutdown failed, retrying", "err", err)
	}
	s.mtx.Lock()
	defer s.mtx.Unlock()
	s.lastErr = err
}

// leaveIfPrepared retires the disk and waits for its release, if an operator has prepared a scale-down.
func (s *scaleDown) leaveIfPrepared() (left bool, _ error) {
	s.mtx.Lock()
	s.leaving.Store(s.preparedAt.Load() != 0 && s.disk.state.Load().Readable())
	s.mtx.Unlock()
	if !s.leaving.Load() {
		if s.preparedAt.Load() != 0 && s.disk.state.Load().Self != nil {
			s.log.Error("the ingester cannot leave the ring, so keep its disk", "reason", s.node.NotActive())
		}
		return false, nil
	}
	s.announce()
	s.log.Info("leaving the ring")

	ctx, cancel := context.WithTimeout(context.Background(), leaveTimeout)
	defer cancel()
	for logged := time.Now(); ; {
		var err error
		pause := minRetry
		switch self := s.disk.state.Load().Self; {
		case self == nil:
			return true, s.records.spread(ctx, s.disk.Record())
		case self.Retired == 0:
			if err = s.records.update(ctx, s.retireSelf); err != nil {
				pause = maxRetry
			}
		}
		if time.Since(logged) >= drainInterval {
			logged = time.Now()
			s.log.Info("waiting to leave the ring", "waits", s.node.Ring().Waits(), "err", err)
		}
		if service.Wait(ctx, pause) != nil {
			return false, fmt.Errorf("the ingester has not left the ring, so keep its disk: %w",
				cmp.Or(err, errors.New(strings.Join(s.node.Problems(), ". "))))
		}
	}
}

func (s *scaleDown) retireSelf(next *record.Record) error {
	self := next.Find(s.disk.dir.StorageID())
	if self == nil || self.Retired != 0 {
		return recordstore.ErrUnchanged
	}
	next.Retire(self)
	return nil
}

// forgetCluster lets a released disk join any cluster, with any instance ID and zone.
func (s *scaleDown) forgetCluster(receiptsPath string) error {
	s.log.Info("left the ring after uploading all samples")
	return errors.Join(fsutil.Remove(s.preparedPath()), fsutil.Remove(receiptsPath), s.disk.dir.LeaveRing(),
		s.disk.update(func(next *diskstate.State) {
			next.SetRecord(nil)
			next.Introduced = 0
		}))
}

func (s *scaleDown) preparedPath() string { return filepath.Join(s.disk.dir.Path(), preparedName) }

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
func (s *scaleDown) loadPrepared() error {
	var file preparedFile
	err := fsutil.ReadJSON(s.preparedPath(), &file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil && !errors.Is(err, fsutil.ErrCorrupt) { // A corrupt file still marks a prepared shutdown.
		return fmt.Errorf("read shutdown marker %s: %w; remove the file to start as an ACTIVE member",
			s.preparedPath(), err)
	}

	s.mtx.Lock()
	defer s.mtx.Unlock()
	s.preparedAt.Store(max(1, file.SinceMs))
	s.opts.Ingester.SetReadOnly(true)
	s.log.Info("ingester starts read-only because prepare-shutdown was requested before the restart",
		"since", file.SinceMs)
	return nil
}

// Prepare makes the ingester read-only and starts uploading all of its samples in the background.
// It is idempotent.
func (s *scaleDown) Prepare() error {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	if err := s.checkActive(); err != nil || s.preparedAt.Load() != 0 {
		return err
	}

	file := preparedFile{SinceMs: s.opts.Now().UnixMilli()}
	if err := fsutil.WriteJSON(s.preparedPath(), file); err != nil {
		return fmt.Errorf("prepare shutdown: %w", err)
	}
	s.preparedAt.Store(file.SinceMs)
	s.announce()
	s.opts.Ingester.SetReadOnly(true)
	s.log.Info("prepared for shutdown, rejecting writes and uploading all samples")

	select {
	case s.wake <- struct{}{}:
	default:
	}
	return nil
}

// Cancel aborts a scale-down that was started with Prepare, so that the ingester is ACTIVE and
// accepts writes again. It is idempotent. It returns an error if the ingester is already leaving
// the ring.
func (s *scaleDown) Cancel() error {
	s.mtx.Lock()
	defer s.mtx.Unlock()
	if err := s.checkActive(); err != nil || s.preparedAt.Load() == 0 {
		return err
	}

	if err := fsutil.Remove(s.preparedPath()); err != nil {
		return fmt.Errorf("cancel shutdown: %w", err)
	}
	s.preparedAt.Store(0)
	s.lastErr = nil
	s.opts.Ingester.SetReadOnly(false)
	s.announce()
	s.log.Info("prepared shutdown canceled")
	return nil
}

// checkActive returns an error unless the member is ACTIVE or READ_ONLY. The caller must hold
// s.mtx.
func (s *scaleDown) checkActive() error {
	if now := s.ringState(s.disk.state.Load()); now != ring.Active && now != ring.ReadOnly {
		return errkind.New(errkind.Unavailable, "ingester is %s, but must be ACTIVE or READ_ONLY", now)
	}
	return nil
}

// Status returns the progress of the scale-down that Prepare started.
func (s *scaleDown) Status() Status {
	tenants, pushes := s.opts.Ingester.Unshipped()
	shipped := s.opts.Ingester.ShippedUpTo()
	s.mtx.Lock()
	defer s.mtx.Unlock()
	if tenants == nil {
		tenants = []string{}
	}
	since := s.preparedAt.Load()
	status := Status{
		Prepared: since != 0, SinceMs: since, State: s.node.Self().State,
		Emptied:          since != 0 && len(tenants) == 0 && pushes == 0,
		UnshippedTenants: tenants, InflightPushes: pushes, ShippedUpToMs: shipped,
	}
	if s.lastErr != nil {
		status.Error = s.lastErr.Error()
	}
	return status
}

// ServeHTTP handles /ingester/prepare-shutdown. A POST request prepares the ingester for
// scale-down, and a DELETE request cancels the preparation. Every successful request, including
// GET, returns the current Status as JSON.
func (s *scaleDown) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var err error
	switch r.Method {
	case http.MethodPost:
		err = s.Prepare()
	case http.MethodDelete:
		err = s.Cancel()
	}

	var response any = s.Status()
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(errkind.Of(err).HTTPStatus())
		response = map[string]string{"error": err.Error()}
	}
	_ = json.NewEncoder(w).Encode(response) // Encoding fails only if the client has disconnected.
}
