package loadgen

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeServer is an in-memory Pusher that records the samples it accepts.
type fakeServer struct {
	// respond returns the response to the n-th request, counted from 0. If it is nil, all requests
	// succeed.
	respond func(n int) (writeclient.Response, error)
	latency time.Duration

	mu       sync.Mutex
	requests int
	series   map[string][]int64 // timestamps by label set, in arrival order
	at       []time.Time        // arrival time of each request
}

func (s *fakeServer) Push(ctx context.Context, v writeclient.Version, body []byte) (writeclient.Response, error) {
	raw, err := s2.Decode(nil, body)
	if err != nil {
		return writeclient.Response{}, err
	}
	if err := service.Wait(ctx, s.latency); err != nil {
		return writeclient.Response{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.requests
	s.requests++
	s.at = append(s.at, time.Now())
	a, err := writeclient.Response{Status: 204}, error(nil)
	if s.respond != nil {
		a, err = s.respond(n)
	}
	if err != nil || !a.OK() {
		return a, err
	}
	written, err := s.store(v, raw)
	if a.Header == nil && v == writeclient.V2 {
		a.Header = http.Header{"X-Prometheus-Remote-Write-Samples-Written": {strconv.Itoa(written)}}
	}
	return a, err
}

func (s *fakeServer) store(v writeclient.Version, raw []byte) (int, error) {
	b := labels.NewScratchBuilder(16)
	add := func(lset labels.Labels, t int64) { s.series[lset.String()] = append(s.series[lset.String()], t) }
	if v == writeclient.V1 {
		var m prompb.WriteRequest
		if err := m.Unmarshal(raw); err != nil {
			return 0, err
		}
		for i := range m.Timeseries {
			add(m.Timeseries[i].ToLabels(&b, nil), m.Timeseries[i].Samples[0].Timestamp)
		}
		return len(m.Timeseries), nil
	}
	var m writev2.Request
	if err := m.Unmarshal(raw); err != nil {
		return 0, err
	}
	for i := range m.Timeseries {
		lset, err := m.Timeseries[i].ToLabels(&b, m.Symbols)
		if err != nil {
			return 0, err
		}
		add(lset, m.Timeseries[i].Samples[0].Timestamp)
	}
	return len(m.Timeseries), nil
}

func newServer() *fakeServer { return &fakeServer{series: map[string][]int64{}} }

// fakeRecorder is an in-memory Recorder. It fails the test if a request is recorded for an
// unclaimed scrape.
type fakeRecorder struct {
	t        *testing.T
	mu       sync.Mutex
	claimed  map[int]bool
	outcomes map[request]loadledger.Outcome
}

func newRecorder(t *testing.T) *fakeRecorder {
	return &fakeRecorder{t: t, claimed: map[int]bool{}, outcomes: map[request]loadledger.Outcome{}}
}

func (n *fakeRecorder) Claim(scrape int) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.claimed[scrape] = true
	return nil
}

func (n *fakeRecorder) Record(tenant, chunk, scrape int, f loadledger.Outcome) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.claimed[scrape] {
		n.t.Errorf("scrape %d was sent without a claim", scrape)
	}
	n.outcomes[request{tenant, chunk, scrape}] = f
	return nil
}

func (n *fakeRecorder) count(f loadledger.Outcome) int {
	count := 0
	for _, got := range n.outcomes {
		if got == f {
			count++
		}
	}
	return count
}

const scrapes = 20

func newPlan(t *testing.T, change func(*loadplan.Config)) *loadplan.Plan {
	t.Helper()
	cfg := loadplan.Config{
		Seed:       7,
		Tenants:    []string{"a", "b"},
		Series:     400,
		Start:      time.Now().Add(-time.Hour).UnixMilli(),
		Interval:   15 * time.Second,
		Scrapes:    scrapes,
		PerRequest: 150,
		Protocols:  []writeclient.Version{writeclient.V1, writeclient.V2},
	}
	if change != nil {
		change(&cfg)
	}
	p, err := loadplan.New(cfg)
	require.NoError(t, err)
	return p
}

func newSender(t *testing.T, cfg Config, p *loadplan.Plan, opts Options, to ...*fakeServer) *Sender {
	t.Helper()
	pushers := make([]Pusher, len(to))
	for i := range to {
		pushers[i] = to[i]
	}
	s, err := New(cfg, p, pushers, opts)
	require.NoError(t, err)
	return s
}

// requireAll checks that each server received every sample of its tenant exactly once, and each
// series in order.
func requireAll(t *testing.T, p *loadplan.Plan, to ...*fakeServer) {
	t.Helper()
	for tenant, srv := range to {
		for pod := range p.Pods() {
			from, until := p.Alive(pod)
			for slot := range seriesgen.SeriesPerPod {
				series := pod*seriesgen.SeriesPerPod + slot
				key := p.Generator(tenant).Labels(series).String()
				var want []int64
				for scrape := from; scrape < until; scrape++ {
					want = append(want, p.Generator(tenant).Time(series, scrape))
				}
				if got := srv.series[key]; !slices.Equal(want, got) {
					require.Equal(t, want, got, key)
				}
				delete(srv.series, key)
			}
		}
		require.Empty(t, srv.series)
	}
}

// TestEverySampleOnceInOrder covers two tenants with different numbers of connections, with and
// without churn.
func TestEverySampleOnceInOrder(t *testing.T) {
	for _, connections := range []int{1, 5} {
		for _, churn := range []float64{0, 60} {
			a, b, n := newServer(), newServer(), newRecorder(t)
			p := newPlan(t, func(c *loadplan.Config) { c.Churn, c.Series, c.Interval = churn, 250, time.Minute })
			progress := 0
			var mu sync.Mutex
			s := newSender(t, Config{Connections: connections}, p, Options{Recorder: n, OnSamples: func(n int) {
				mu.Lock()
				defer mu.Unlock()
				progress += n
			}}, a, b)
			r, err := s.Run(t.Context())
			require.NoError(t, err)
			requireAll(t, p, a, b)
			require.Equal(t, p.Samples(), r.Acknowledged)
			require.Equal(t, p.Samples(), r.Acknowledged+r.Rejected+r.Unknown)
			require.EqualValues(t, p.Samples(), progress)
			require.Equal(t, int(r.Requests), n.count(loadledger.Acknowledged))
			require.Equal(t, map[int]int64{204: r.Requests}, r.Statuses)
			require.Positive(t, r.PerSecond())
		}
	}
}

// TestRetriesUntilFinalResponse checks that recoverable errors are retried indefinitely, with
// exponential backoff.
func TestRetriesUntilFinalResponse(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a, b := newServer(), newServer()
		a.respond = func(n int) (writeclient.Response, error) {
			switch {
			case n < 40:
				return writeclient.Response{}, errors.New("connection refused")
			case n == 40:
				return writeclient.Response{Status: 429, Header: http.Header{"Retry-After": {"20"}}}, nil
			case n%3 == 0:
				return writeclient.Response{Status: 503}, nil
			default:
				return writeclient.Response{Status: 204}, nil
			}
		}
		p := newPlan(t, nil)
		var failures []string
		r, err := newSender(t, Config{Connections: 1}, p,
			Options{OnError: func(text string) { failures = append(failures, text) }}, a, b).Run(t.Context())
		require.NoError(t, err)
		requireAll(t, p, a, b)
		require.Equal(t, p.Samples(), r.Acknowledged)
		require.EqualValues(t, 40, r.Statuses[0])
		require.EqualValues(t, 1, r.Statuses[429])
		require.Equal(t, r.Statuses[0]+r.Statuses[429]+r.Statuses[503], r.Retries)
		require.Len(t, failures, int(r.Retries))
		require.Contains(t, failures[0], "connection refused")

		require.Equal(t, minBackoff, a.at[1].Sub(a.at[0]))
		require.Equal(t, 2*minBackoff, a.at[2].Sub(a.at[1]))
		require.Equal(t, maxBackoff, a.at[40].Sub(a.at[39]))
		require.Equal(t, 20*time.Second, a.at[41].Sub(a.at[40]), "Retry-After is honored")
	})
}

func TestRequestOutcomes(t *testing.T) {
	for name, tc := range map[string]struct {
		response writeclient.Response
		err      error
		attempts int
		want     loadledger.Outcome
		stops    error
	}{
		"rejected": {
			response: writeclient.Response{Status: 400, Body: "out of order"}, want: loadledger.Rejected,
		},
		"too large":          {response: writeclient.Response{Status: 413}, want: loadledger.Rejected},
		"attempts exhausted": {response: writeclient.Response{Status: 503}, attempts: 3, want: loadledger.Unknown},
		"no response":        {err: errors.New("reset"), attempts: 2, want: loadledger.Unknown},
		"wrong path": {
			response: writeclient.Response{Status: 404}, want: loadledger.Rejected, stops: ErrPermanent,
		},
		"unauthorized": {
			response: writeclient.Response{Status: 401}, want: loadledger.Rejected, stops: ErrPermanent,
		},
		"redirected": {
			response: writeclient.Response{Status: 301}, want: loadledger.Rejected, stops: ErrPermanent,
		},
		"invalid request": {
			err:   fmt.Errorf("%w: why", writeclient.ErrInvalidRequest),
			want:  loadledger.Unknown,
			stops: writeclient.ErrInvalidRequest,
		},
		"rejects 2.0": {
			response: writeclient.Response{Status: 415}, want: loadledger.Rejected, stops: ErrUnsupportedVersion,
		},
		"ignores 2.0": {
			response: writeclient.Response{Status: 204, Header: http.Header{"X": nil}},
			want:     loadledger.Unknown,
			stops:    ErrUnsupportedVersion,
		},
		"partial write": {
			response: writeclient.Response{
				Status: 204, Header: http.Header{"X-Prometheus-Remote-Write-Samples-Written": {"1"}},
			},
			want: loadledger.Unknown, stops: ErrUnsupportedVersion,
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				a, n := newServer(), newRecorder(t)
				a.respond = func(request int) (writeclient.Response, error) {
					if request >= 5 && request < 5+max(1, tc.attempts) {
						return tc.response, tc.err
					}
					return writeclient.Response{Status: 204}, nil
				}
				p := newPlan(t, func(c *loadplan.Config) {
					c.Tenants, c.Protocols = c.Tenants[:1], []writeclient.Version{writeclient.V2}
				})
				r, err := newSender(t, Config{Connections: 1, Attempts: tc.attempts}, p, Options{Recorder: n},
					a).Run(t.Context())
				require.ErrorIs(t, err, tc.stops)
				require.Equal(t, 1, n.count(tc.want))
				if tc.stops != nil {
					require.Len(t, n.outcomes, 6)
					return
				}
				require.Equal(t, int(r.Requests)-1, n.count(loadledger.Acknowledged))
				require.Equal(t, p.Samples(), r.Acknowledged+r.Rejected+r.Unknown)
				require.EqualValues(t, 100, r.Rejected+r.Unknown) // the third chunk of the second scrape
				if tc.want == loadledger.Rejected {
					require.Contains(t, r.FirstRejection, tc.response.Body)
				}
			})
		})
	}
}

// TestRate checks that requests are spread evenly at the target rate.
func TestRate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a, b := newServer(), newServer()
		p := newPlan(t, nil)
		begin := time.Now()
		r, err := newSender(t, Config{Connections: 2, Rate: 1000}, p, Options{}, a, b).Run(t.Context())
		require.NoError(t, err)
		require.InDelta(t, float64(p.Samples())/1000, r.Took.Seconds(), 1)
		half := begin.Add(r.Took / 2)
		early := 0
		for _, at := range append(a.at, b.at...) {
			if at.Before(half) {
				early++
			}
		}
		require.InDelta(t, r.Requests/2, early, 6)
	})
}

// TestFutureSamplesAreDelayed checks that samples with future timestamps are sent in real time.
func TestFutureSamplesAreDelayed(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a, b := newServer(), newServer()
		p := newPlan(t, func(c *loadplan.Config) { c.Start = time.Now().Add(-10 * c.Interval).UnixMilli() })
		_, err := newSender(t, Config{Connections: 2}, p, Options{}, a, b).Run(t.Context())
		require.NoError(t, err)
		requireAll(t, p, a, b)
		require.Equal(t, p.Begin(scrapes), time.Now().UnixMilli())
	})
}

// TestSpread checks that a slow connection holds back the faster connection within Config.Spread.
func TestSpread(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a, b := newServer(), newServer()
		a.latency = time.Second
		p := newPlan(t, nil)
		behind := 0
		b.respond = func(int) (writeclient.Response, error) {
			a.mu.Lock()
			defer a.mu.Unlock()
			behind = max(behind, (b.requests-1)/3-a.requests/3)
			return writeclient.Response{Status: 204}, nil
		}
		_, err := newSender(t, Config{Connections: 2, Spread: time.Minute}, p, Options{}, a, b).Run(t.Context())
		require.NoError(t, err)
		requireAll(t, p, a, b)
		require.LessOrEqual(t, behind, 5) // 4 scrapes are a minute
		require.GreaterOrEqual(t, behind, 3)
	})
}

// TestCancelAndResume checks that requests in flight at cancellation count as unknown, and that a
// resumed run completes the plan.
func TestCancelAndResume(t *testing.T) {
	path := t.TempDir() + "/ledger"
	faketime.Test(t, func(t *testing.T) {
		a, b := newServer(), newServer()
		a.latency, b.latency = time.Second, time.Second
		p := newPlan(t, nil)
		j, err := loadledger.Create(path, p.Config())
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second+time.Millisecond)
		defer cancel()
		r, err := newSender(t, Config{Connections: 3}, p, Options{Recorder: j}, a, b).Run(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, j.Close())
		require.Positive(t, r.Unknown)
		require.Equal(t, 7*3, a.requests+b.requests)

		j, ledger, err := loadledger.Resume(path)
		require.NoError(t, err)
		again, err := newSender(t, Config{Connections: 2}, p, Options{Recorder: j, Ledger: ledger},
			a, b).Run(t.Context())
		require.NoError(t, err)
		require.NoError(t, j.Close())
		require.Equal(t, p.Samples(), r.Acknowledged+again.Acknowledged)
		requireAll(t, p, a, b)
		ledger, err = loadledger.Read(path)
		require.NoError(t, err)
		for tenant := range 2 {
			for chunk := range p.Chunks() {
				for scrape := range scrapes {
					require.Equal(t, loadledger.Acknowledged, ledger.Outcome(tenant, chunk, scrape))
				}
			}
		}
	})
}

// TestRecorderErrorStopsRun checks that no request is sent if its outcome cannot be recorded.
func TestRecorderErrorStopsRun(t *testing.T) {
	p := newPlan(t, nil)
	j, err := loadledger.Create(t.TempDir()+"/ledger", p.Config())
	require.NoError(t, err)
	require.NoError(t, j.Close())
	a, b := newServer(), newServer()
	_, err = newSender(t, Config{Connections: 2}, p, Options{Recorder: j}, a, b).Run(t.Context())
	require.Error(t, err)
	require.Zero(t, a.requests+b.requests)
}

func TestNewRejectsInvalidConfig(t *testing.T) {
	p := newPlan(t, nil)
	for name, cfg := range map[string]Config{
		"connections":   {},
		"rate":          {Connections: 1, Rate: -1},
		"attempts":      {Connections: 1, Attempts: -1},
		"spread":        {Connections: 1, Spread: -1},
		"NaN rate":      {Connections: 1, Rate: math.NaN()},
		"infinite rate": {Connections: 1, Rate: math.Inf(1)},
	} {
		_, err := New(cfg, p, make([]Pusher, 2), Options{})
		require.Error(t, err, name)
	}
	_, err := New(Config{Connections: 1}, p, nil, Options{})
	require.ErrorContains(t, err, "0 targets")
	require.Less(t, len(describeResponse(writeclient.Response{Status: 400, Body: strings.Repeat("x", 5000)})), 400)
}
