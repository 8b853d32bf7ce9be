package membership

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/ring/record"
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

func (f *fakeIngester) UploadAccepted(_ context.Context, _ bool, observe func(error)) (int64, error) {
	f.mtx.Lock()
	defer f.mtx.Unlock()
	observe(f.err)
	return f.end, f.err
}

// fixture is the only ingester of a cluster, with a real gossip node and data directory.
type fixture struct {
	*Membership
	t        *testing.T
	dir      *datadir.Dir
	bucket   *identity.Guard
	ingester *fakeIngester
	stop     func() error
}

func newFixture(t *testing.T) *fixture {
	s := &fixture{t: t, dir: openDir(t), bucket: newBucket(t), ingester: &fakeIngester{tenants: []string{"a", "b"}}}
	s.open()
	s.start()
	return s
}

func newBucket(t *testing.T) *identity.Guard {
	bkt := bucket.NewInMemory()
	_, err := identity.Create(t.Context(), bkt, recordLevel, time.Now())
	require.NoError(t, err)
	guard := identity.New(identity.Config{FormatLevel: recordLevel}, bkt, time.Now, discard, nil)
	require.NoError(t, guard.Verify(t.Context()))
	return guard
}

// open creates the components of a new process.
func (s *fixture) open() {
	disk := openDisk(s.t, s.dir, s.t.TempDir(), "boot")
	var cfg gossip.Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	cfg.BindAddress = "127.0.0.1:1"
	node, err := gossip.New(cfg, ring.Config{ReplicationFactor: 1}, gossip.Instance{
		ID: "i", Zone: "a", Roles: []ring.Role{ring.RoleIngester}, StorageID: s.dir.StorageID(),
		Record: disk.Record(), Transport: new(memberlist.MockNetwork).NewTransport("i"),
	}, s.dir.RingDir(), time.Now, discard, nil)
	require.NoError(s.t, err)
	s.Membership, err = New(Options{
		Instance: "i", Zone: "a", Factor: 1, Disk: disk, Ingester: s.ingester, Bucket: s.bucket, Node: node,
		Members: memberrpc.NewStandalone(), Now: time.Now, Log: discard,
	})
	require.NoError(s.t, err)
}

func (s *fixture) start() {
	svc, node, disk := s.Service(), s.node.Service(), s.disk
	stop := sync.OnceValue(func() error { return errors.Join(svc.Stop(), node.Stop(), disk.Close(true)) })
	s.stop = stop
	s.t.Cleanup(func() { _ = stop() })
	ctx, cancel := context.WithCancel(s.t.Context())
	defer time.AfterFunc(time.Minute, cancel).Stop()
	require.NoError(s.t, node.Start(ctx))
	require.NoError(s.t, svc.Start(ctx))
	synctest.Wait()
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
		s.ingester.set(func(f *fakeIngester) { f.err = errors.New("bucket unavailable") })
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
		time.Sleep(2 * drainInterval)
		synctest.Wait()
		require.False(t, s.request(http.MethodGet).Emptied, "a push in progress may add samples")
		s.ingester.set(func(f *fakeIngester) { f.pushes = 0 })
		status = s.request(http.MethodGet)
		require.True(t, status.Emptied)
		require.Empty(t, status.Error)

		// The floor covers samples with future timestamps.
		end := time.Now().Add(90 * time.Second).UnixMilli()
		s.ingester.set(func(f *fakeIngester) { f.end = end })
		require.NoError(t, s.stop())
		require.Equal(t, ring.Left, s.node.Self().State)
		require.Equal(t, end, s.node.Ring().Floor())
		require.Empty(t, s.node.Ring().Record().Disks)
		require.False(t, s.dir.IsInRing())

		s.open()
		s.start()
		require.False(t, s.request(http.MethodGet).Prepared, "the next start must not be prepared for shutdown")
	})
}

// TestLeaveNeedsTheBucket checks that the member stays LEAVING during a bucket outage and resumes
// draining after a restart.
func TestLeaveNeedsTheBucket(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		s.ingester.set(func(f *fakeIngester) { f.err = errors.New("bucket unavailable") })
		s.request(http.MethodPost)
		require.ErrorContains(t, s.stop(), "bucket unavailable")
		require.Equal(t, ring.Leaving, s.node.Self().State)
		require.True(t, s.dir.IsInRing())

		s.ingester.readOnly, s.ingester.err = false, nil
		s.open()
		require.True(t, s.ingester.readOnly, "the ingester must be read-only before the service starts")
		s.start()
		require.Equal(t, ring.ReadOnly, s.node.Self().State)
		synctest.Wait()
		require.True(t, s.request(http.MethodGet).Emptied)
		require.NoError(t, s.stop())
		require.Equal(t, ring.Left, s.node.Self().State)
	})
}

// TestCancel checks that a prepared shutdown can be canceled after a restart, and that the next
// stop then keeps the ingester in the ring.
func TestCancel(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		require.NoError(t, s.Prepare())
		require.NoError(t, s.Prepare(), "again")
		s.scaleDown.preparedAt.Store(0) // Like a crash, this stop must not leave the ring.
		require.NoError(t, s.stop())
		s.open()
		s.start()
		status := s.request(http.MethodDelete)
		require.False(t, status.Prepared)
		require.Equal(t, ring.Active, status.State)
		require.False(t, s.ingester.readOnly)
		s.request(http.MethodDelete)
		require.NoError(t, s.stop())
		require.Equal(t, ring.Active, s.node.Self().State, "a restart keeps the entry")
		require.True(t, s.dir.IsInRing())
		s.open()
		s.start()
		require.False(t, s.request(http.MethodGet).Prepared)
	})
}

// TestUploadProgressIsAnnounced checks that ShippedUpTo is announced once per announceInterval.
func TestUploadProgressIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		require.Equal(t, int64(1), s.node.Self().ShippedUpTo)
		s.ingester.set(func(f *fakeIngester) { f.tenants = nil })
		time.Sleep(announceInterval - time.Second)
		synctest.Wait()
		require.Equal(t, int64(1), s.node.Self().ShippedUpTo)
		time.Sleep(drainInterval)
		synctest.Wait()
		require.Greater(t, s.node.Self().ShippedUpTo, int64(1))
		require.NoError(t, s.stop())
	})
}

func TestInactiveStatesAndCorruptMarker(t *testing.T) {
	s := &fixture{t: t, dir: openDir(t), ingester: &fakeIngester{}}
	s.open()
	for _, state := range []ring.State{ring.Joining, ring.Leaving} {
		s.scaleDown.leaving.Store(state == ring.Leaving)
		require.Error(t, s.Prepare())
		require.Error(t, s.Cancel())
		w := httptest.NewRecorder()
		s.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", nil))
		require.Equal(t, http.StatusServiceUnavailable, w.Code)
		require.Contains(t, w.Body.String(), state.String())
	}
	require.NoError(t, os.WriteFile(s.preparedPath(), []byte("{"), 0o666))
	s.open()
	require.Equal(t, int64(1), s.Status().SinceMs, "a corrupt marker must count as a prepared shutdown")
}

func TestMemberCannotChangePosition(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		opts := newFixture(t).opts
		for id, zone := range map[string]string{"i": "b", "j": "a"} {
			opts.Instance, opts.Zone, opts.Members = id, zone, memberrpc.NewStandalone()
			_, err := New(opts)
			require.ErrorContains(t, err, "prepare-shutdown")
		}
	})
}

func TestForgetNeedsAcceptedLoss(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFixture(t)
		require.NoError(t, s.records.update(t.Context(), func(next *record.Record) error {
			return next.Join(record.Disk{StorageID: "dead", Instance: "dead", Zone: "a", Ordinal: 1}, 1)
		}))
		forget := func(query string) int {
			w := httptest.NewRecorder()
			r := httptest.NewRequest(http.MethodPost, "/?operation=forget&instance="+query, nil)
			operator{s.process, s.records}.ServeHTTP(w, r)
			return w.Code
		}
		require.Equal(t, http.StatusBadRequest, forget(""))
		require.Equal(t, http.StatusBadRequest, forget("dead&data-loss=yes"))
		require.Equal(t, http.StatusNotFound, forget("unknown&data-loss=accept"))
		require.Equal(t, http.StatusUnprocessableEntity, forget("i&data-loss=accept"))
		require.Equal(t, http.StatusUnprocessableEntity, forget("dead"))
		require.Equal(t, http.StatusOK, forget("dead&data-loss=accept"))
		time.Sleep(time.Minute)
		require.Nil(t, s.disk.Record().Find("dead"))
		require.NotZero(t, s.disk.Record().Lost)
	})
}
