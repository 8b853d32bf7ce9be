package membership

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeIngester is an Ingester whose state the test controls.
type fakeIngester struct {
	mtx      sync.Mutex
	readOnly bool
	tenants  []string
	pushes   int
	end      int64
	err      error // returned by FlushAll; if nil, FlushAll uploads everything
	flushes  int
}

func (f *fakeIngester) set(fn func(f *fakeIngester)) {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	fn(f)
}

func (f *fakeIngester) SetReadOnly(readOnly bool) {
	f.set(func(f *fakeIngester) { f.readOnly = readOnly })
}

func (f *fakeIngester) ShippedUpTo() int64 {
	if tenants, _ := f.Unshipped(); len(tenants) > 0 {
		return 1
	}
	return time.Now().UnixMilli()
}

func (f *fakeIngester) Unshipped() ([]string, int) {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	return f.tenants, f.pushes
}

func (f *fakeIngester) FlushAll(context.Context) error {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	f.flushes++
	if f.err == nil {
		f.tenants = nil
	}
	return f.err
}

func (f *fakeIngester) LeaveFloor() int64 {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	return max(f.end, time.Now().UnixMilli())
}

// fakeMember is a Member that records its state changes.
type fakeMember struct {
	mtx    sync.Mutex
	self   ring.Member
	states []ring.State
}

func (f *fakeMember) Self() ring.Member {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	return f.self
}

func (f *fakeMember) Update(fn func(m *ring.Member)) {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	before := f.self.State
	fn(&f.self)
	if f.self.State != before {
		f.states = append(f.states, f.self.State)
	}
}

func (f *fakeMember) history() []ring.State {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	return f.states
}

// fixture is a Membership with fakes and a data directory.
type fixture struct {
	*Membership
	t        *testing.T
	dir      string
	ingester *fakeIngester
	member   *fakeMember
	left     int
}

func newFixture(t *testing.T) *fixture {
	s := &fixture{t: t, dir: t.TempDir(), ingester: &fakeIngester{tenants: []string{"a", "b"}}}
	s.start()
	return s
}

// start simulates a process start. It loads the shutdown marker and makes the member ACTIVE.
func (s *fixture) start() {
	s.member = &fakeMember{self: ring.Member{ID: "i", Roles: []ring.Role{ring.RoleIngester}}}
	s.Membership = New(s.dir, s.ingester, s.member, func() error { s.left++; return nil }, time.Now,
		slog.New(slog.DiscardHandler))
	require.NoError(s.t, s.LoadPrepared())
	s.member.Update(func(m *ring.Member) { m.State = ring.Active })
}

func (s *fixture) request(method string) Status {
	s.t.Helper()
	w := httptest.NewRecorder()
	s.ServeHTTP(w, httptest.NewRequest(method, "/ingester/prepare-shutdown", nil))
	require.Equal(s.t, http.StatusOK, w.Code, w.Body)
	var status Status
	require.NoError(s.t, json.Unmarshal(w.Body.Bytes(), &status))
	return status
}

// TestScaleDown prepares a shutdown, drains the ingester through a temporary bucket outage, stops
// it and checks that it has left.
func TestScaleDown(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		s.ingester.err = errors.New("bucket unavailable")
		svc := s.Service()
		require.NoError(t, svc.Start(t.Context()))
		synctest.Wait()
		require.Zero(t, s.ingester.flushes, "the ingester must not flush before Prepare")
		require.False(t, s.request(http.MethodGet).Prepared)

		status := s.request(http.MethodPost)
		require.True(t, status.Prepared)
		require.Equal(t, ring.ReadOnly, status.State)
		require.True(t, s.ingester.readOnly)
		synctest.Wait()
		status = s.request(http.MethodGet)
		require.Equal(t, []string{"a", "b"}, status.UnshippedTenants)
		require.Equal(t, "bucket unavailable", status.Error)
		require.False(t, status.Emptied)

		s.ingester.set(func(f *fakeIngester) { f.err, f.pushes = nil, 1 })
		time.Sleep(2 * tickInterval)
		synctest.Wait()
		require.False(t, s.request(http.MethodGet).Emptied, "a push in progress may add samples")
		s.ingester.set(func(f *fakeIngester) { f.pushes = 0 })
		status = s.request(http.MethodGet)
		require.True(t, status.Emptied)
		require.Empty(t, status.Error)

		// Leaving waits for samples with future timestamps.
		end := time.Now().Add(90 * time.Second).UnixMilli()
		s.ingester.set(func(f *fakeIngester) { f.end = end })
		require.NoError(t, svc.Stop())
		require.Equal(t, []ring.State{ring.Active, ring.ReadOnly, ring.Leaving, ring.Left}, s.member.history())
		require.Equal(t, end, s.member.Self().Floor)
		require.GreaterOrEqual(t, time.Now().UnixMilli(), end)
		require.Equal(t, 1, s.left)

		s.start()
		require.False(t, s.request(http.MethodGet).Prepared, "the next start must not be prepared for shutdown")
	})
}

// A push that began before the ingester became read-only can add samples after a flush.
func TestLeaveWaitsForRunningPush(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		s.ingester.pushes = 1
		svc := s.Service()
		require.NoError(t, svc.Start(t.Context()))
		s.request(http.MethodPost)
		time.AfterFunc(3*leaveInterval, func() {
			s.ingester.set(func(f *fakeIngester) { f.tenants, f.pushes = []string{"late"}, 0 })
		})

		require.NoError(t, svc.Stop())
		require.Equal(t, ring.Left, s.member.Self().State)
		tenants, pushes := s.ingester.Unshipped()
		require.Zero(t, pushes)
		require.Empty(t, tenants)
	})
}

// TestLeaveNeedsTheBucket checks that the member stays LEAVING during a bucket outage and resumes
// draining after a restart.
func TestLeaveNeedsTheBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		s.ingester.err = errors.New("bucket unavailable")
		svc := s.Service()
		require.NoError(t, svc.Start(t.Context()))
		s.request(http.MethodPost)
		require.ErrorContains(t, svc.Stop(), "bucket unavailable")
		require.Equal(t, ring.Leaving, s.member.Self().State)
		require.Zero(t, s.left)

		s.ingester.readOnly, s.ingester.err = false, nil
		s.start()
		require.True(t, s.ingester.readOnly, "the ingester must be read-only before the service starts")
		svc = s.Service()
		require.NoError(t, svc.Start(t.Context()))
		require.Equal(t, ring.ReadOnly, s.member.Self().State)
		synctest.Wait()
		require.True(t, s.request(http.MethodGet).Emptied)
		require.NoError(t, svc.Stop())
		require.Equal(t, ring.Left, s.member.Self().State)
	})
}

// TestCancel checks that a prepared shutdown can be canceled after a restart, and that the next
// stop then keeps the ingester in the ring.
func TestCancel(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		require.NoError(t, s.Prepare())
		require.NoError(t, s.Prepare(), "again")
		s.start()
		svc := s.Service()
		require.NoError(t, svc.Start(t.Context()))
		status := s.request(http.MethodDelete)
		require.False(t, status.Prepared)
		require.Equal(t, ring.Active, status.State)
		require.False(t, s.ingester.readOnly)
		s.request(http.MethodDelete)
		require.NoError(t, svc.Stop())
		require.Equal(t, ring.Active, s.member.Self().State, "a restart keeps the entry")
		require.Zero(t, s.left)
		s.start()
		require.False(t, s.request(http.MethodGet).Prepared)
	})
}

// TestUploadProgressIsAnnounced checks that ShippedUpTo is announced once per announceInterval.
func TestUploadProgressIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		svc := s.Service()
		require.NoError(t, svc.Start(t.Context()))
		require.Equal(t, int64(1), s.member.Self().ShippedUpTo)
		s.ingester.set(func(f *fakeIngester) { f.tenants = nil })
		time.Sleep(announceInterval - time.Second)
		synctest.Wait()
		require.Equal(t, int64(1), s.member.Self().ShippedUpTo)
		time.Sleep(tickInterval)
		synctest.Wait()
		require.Greater(t, s.member.Self().ShippedUpTo, int64(1))
		require.NoError(t, svc.Stop())
	})
}

func TestInactiveStatesAndCorruptMarker(t *testing.T) {
	s := newFixture(t)
	for _, state := range []ring.State{ring.Joining, ring.Leaving, ring.Left} {
		s.member.self.State = state
		require.Error(t, s.Prepare())
		require.Error(t, s.Cancel())
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", nil))
		require.Equal(t, http.StatusServiceUnavailable, w.Code)
		require.Contains(t, w.Body.String(), state.String())
	}
	require.NoError(t, os.WriteFile(filepath.Join(s.dir, markerName), []byte("{"), 0o666))
	require.NoError(t, s.LoadPrepared(), "a corrupt marker must count as a prepared shutdown")
	require.Equal(t, int64(1), s.preparedAt)
}
