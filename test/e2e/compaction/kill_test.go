package compaction

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

// holdPoint identifies an S3 request at which the proxy blocks a compaction job until the compactor
// is killed.
type holdPoint struct {
	name    string
	matches func(w *testEnv, r faultproxy.Request) bool
	applied bool // If true, the S3 server executes the request and only the response is blocked.
}

// outputFile returns a predicate that matches uploads of a compaction output file whose path in the
// block starts with name.
func outputFile(name string) func(w *testEnv, r faultproxy.Request) bool {
	return func(w *testEnv, r faultproxy.Request) bool {
		parts := strings.Split(r.Key, "/")
		if r.Operation != faultproxy.PutObject || len(parts) < 3 || parts[0] != tenantID {
			return false
		}
		id, err := ulid.ParseStrict(parts[1])
		return err == nil && !w.isInput(id) && strings.HasPrefix(strings.Join(parts[2:], "/"), name)
	}
}

// manifestVersion reports whether r uploads a new version of the tenant's manifest.
func manifestVersion(_ *testEnv, r faultproxy.Request) bool {
	return r.Operation == faultproxy.PutObject && strings.HasPrefix(r.Key, tenantID+"/duramen/manifest/")
}

var holdPoints = []holdPoint{
	{"before the chunks upload", outputFile("chunks/"), false},
	{"after the index upload", outputFile("index"), true},
	{"before the meta.json upload", outputFile("meta.json"), false},
	{"after the meta.json upload", outputFile("meta.json"), true},
	{"before the manifest update", manifestVersion, false},
	{"after the manifest update", manifestVersion, true},
}

// holdAt makes the proxy block requests that match p until the client disconnects. The returned
// channel is closed when the first request is blocked.
func (w *testEnv) holdAt(p holdPoint) (held chan struct{}) {
	held = make(chan struct{})
	var once sync.Once
	hold := faultproxy.Func("hold", func(rw http.ResponseWriter, r *http.Request, forward http.Handler) {
		if p.applied {
			faultproxy.Recorded(r, forward)
		} else {
			_, _ = io.Copy(io.Discard, r.Body)
		}
		once.Do(func() { close(held) })
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	})
	w.proxy.SetPlan(func(r faultproxy.Request) faultproxy.Fault {
		if p.matches(w, r) {
			return hold
		}
		return faultproxy.Pass()
	})
	return held
}

// TestKillDuringCompaction kills the compactor with SIGKILL at each hold point in turn. A second
// process is queried throughout and must always return the same result. After the last restart, the
// compactor must complete the compaction.
func TestKillDuringCompaction(t *testing.T) {
	w := newTestEnv(t)
	want, err := w.queryAll(t.Context())
	require.NoError(t, err)
	require.NotEmpty(t, want)
	stop := w.queryContinuously(want)
	for _, p := range holdPoints {
		held := w.holdAt(p)
		node := w.startCompactor()
		select {
		case <-held:
		case <-time.After(waitTimeout):
			t.Fatalf("no compaction job reached the hold point %s:\n%s", p.name, node.LogTail(3000))
		}
		require.NoError(t, node.Crash())
		w.proxy.ClearFaults()
	}
	node := w.startCompactor()
	output := w.awaitCompacted()
	n, err := stop()
	require.NoError(t, err)
	require.GreaterOrEqual(t, n, len(holdPoints))
	after, err := w.queryAll(t.Context())
	require.NoError(t, err)
	require.Equal(t, want, after)
	t.Logf("%d queries while the compactor was killed %d times", n, len(holdPoints))
	w.checkWithPromtool(output)
	w.checkCompatibilityFiles(output)
	require.NoError(t, node.Terminate(waitTimeout))
}

// TestChaos repeatedly kills the compactor after a random number of S3 requests, some of which
// fail. Meanwhile, duplicates of the input blocks are uploaded. Query results must never change.
func TestChaos(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("requires -e2e.faults")
	}
	w := newTestEnv(t)
	want, err := w.queryAll(t.Context())
	require.NoError(t, err)
	stop := w.queryContinuously(want)
	w.proxy.AllowUnusedPlans() // The compactor may be killed after a few requests.
	for range *faultCount {
		limit := w.rnd.IntN(150)
		w.proxy.ClearFaults()
		if w.rnd.IntN(2) == 0 {
			w.proxy.SetPlan(faultproxy.Seeded(w.rnd.Uint64(), 0.05, 0.1))
		}
		node := w.startCompactor()
		deadline := time.Now().Add(3 * time.Second) // The compactor may have no work left.
		poll.Until(t, func() bool {
			return w.proxy.Total() >= limit || time.Now().After(deadline)
		}, waitTimeout, time.Millisecond)
		require.NoError(t, node.Crash())
		w.shipDuplicate(w.rnd.IntN(len(w.shipped.Blocks)))
	}

	// The planner waits for a day before it compacts a small amount of late data. A duplicate of
	// every block is enough late data for an immediate compaction.
	for i := range w.shipped.Blocks {
		w.shipDuplicate(i)
	}
	w.proxy.ClearFaults()
	w.startCompactor()
	output := w.awaitCompacted()
	n, err := stop()
	require.NoError(t, err)
	t.Logf("%d queries while the compactor was killed %d times", n, *faultCount)
	w.checkWithPromtool(output)
}
