package simulation

import (
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/simnet"
)

var printLogs = flag.Bool("simulation.logs", false, "Print the logs of all processes.")

const (
	gossipPort = "7946"
	grpcPort   = "9095"
	httpPort   = "9009"

	requestTimeout = 20 * time.Second
	// deadAfter is a little longer than the default of ring.heartbeat_timeout.
	deadAfter = 40 * time.Second
	// recoveryTimeout limits each wait for a condition.
	recoveryTimeout = 5 * time.Minute
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400)
	m.Run()
}

// world is the environment of one scenario. Only note, violate and request may be called concurrently.
type world struct {
	token string // sent with each request, unless it is empty

	t        *testing.T
	dir      string
	network  *simnet.Network
	client   *http.Client
	began    time.Time
	hosts    int
	clusters []*cluster
	// goroutines holds the processes and the clients.
	goroutines sync.WaitGroup

	mu         sync.Mutex
	story      []string
	violations int
}

// simulate runs a scenario, except with -short.
func simulate(t *testing.T, scenario func(w *world)) {
	if testing.Short() {
		t.Skip("takes seconds of CPU time")
	}
	simulateAlways(t, scenario)
}

func simulateAlways(t *testing.T, scenario func(w *world)) {
	dir := fastTempDir(t)
	faketime.Test(t, func(t *testing.T) {
		// A bubble starts in the year 2000, but the clock must be later than the modification times of files.
		time.Sleep(time.Until(time.Date(2100, 1, 1, 0, 10, 0, 0, time.UTC)))
		w := &world{t: t, dir: dir, network: simnet.New(), began: time.Now()}
		w.client = &http.Client{Timeout: requestTimeout, Transport: &http.Transport{
			DialContext: w.network.Attach(w.newIP()).Dial, DisableKeepAlives: true, DisableCompression: true,
		}}
		defer w.end()
		scenario(w)
	})
}

func (w *world) end() {
	for _, c := range w.clusters {
		c.endTraffic()
		for _, m := range c.members {
			if p := m.process.Load(); p != nil {
				p.isolate()
			}
		}
	}
	w.network.Heal()
	w.goroutines.Wait()
	time.Sleep(2 * time.Minute) // memberlist does not wait for its goroutines.

	if w.violations > 0 {
		w.t.Errorf("%d violations", w.violations)
	}
	if w.t.Failed() {
		w.t.Log("\n" + strings.Join(w.story, "\n"))
	}
}

func (w *world) newIP() string {
	w.hosts++
	return fmt.Sprint("10.0.0.", w.hosts)
}

func (w *world) newDir() string {
	dir, err := os.MkdirTemp(w.dir, "")
	require.NoError(w.t, err)
	return dir
}

// note adds a line to the story, which is printed after a failure.
func (w *world) note(format string, args ...any) {
	line := time.Now().UTC().Format("15:04:05.0 ") + fmt.Sprintf(format, args...)
	if *printLogs {
		fmt.Println("===", line)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story = append(w.story, line)
}

func (w *world) violate(format string, args ...any) {
	w.mu.Lock()
	w.violations++
	isEarly := w.violations <= 3
	w.mu.Unlock()
	if isEarly {
		w.note("VIOLATION: "+format, args...)
	}
}

// await fails the test unless check succeeds within recoveryTimeout.
func (w *world) await(check func() error) {
	w.t.Helper()
	for deadline := time.Now().Add(recoveryTimeout); ; time.Sleep(time.Second) {
		if err := check(); err == nil || time.Now().After(deadline) {
			require.NoError(w.t, err)
			return
		}
	}
}

// request returns the body of a response. It also returns an error unless the status is 2xx.
func (w *world) request(r *http.Request) ([]byte, error) {
	response, err := w.client.Do(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s: status %d: %.1000s", r.URL.Path, response.StatusCode, body)
	}
	return body, err
}
