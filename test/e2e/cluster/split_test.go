package cluster

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

const splitInterval = 10 * time.Minute

var splitQueries = []string{
	`sum by (group) (rate(x_total[30m]))`,
	`sum(rate(x_total{group="1"}[1h])) / sum(rate(x_total[1h]))`,
	`avg(max by (group) (x_total offset 20m))`,
	`avg by (group) (x_total) + stddev by (group) (x_total)`,
	`topk(2, count by (group) (x_total))`,
	`max_over_time(min without (pod) (x_total)[2d:1h])`,
	`increase(x_total[2h])`,
	`sum by (group) (rate(h[1h]))`,
	`sum({__name__=~"x_total|h"})`,
	`sum(rate({__name__=~"x_total|h"}[1h]))`,
}

// splitScenario compares a querier that splits every selector with a querier that splits none.
type splitScenario struct {
	*scenario

	splitter, reference *Node
	helpers             []*Node
	start, end          time.Time
	clients             map[*Node]*client.Client
}

// newSplitScenario writes three days. The first two are in blocks, and one replica lacks some recent samples.
func newSplitScenario(t *testing.T, rnd *rand.Rand) *splitScenario {
	members := append(ingesters(1), Member{
		Name: "reference", Target: "distributor,read", Zone: zones[0], Args: []string{"-querier.split-series=0"},
	})
	for i, zone := range zones {
		members = append(members, Member{Name: fmt.Sprint("querier-", i), Target: "querier", Zone: zone})
	}
	s := &splitScenario{scenario: newScenario(t, []string{"-querier.split-series=1"}, members...)}
	s.clients = map[*Node]*client.Client{}
	s.reference, s.splitter, s.helpers = s.Nodes[3], s.Nodes[4], s.Nodes[5:]
	s.end = time.Now().Truncate(splitInterval).Add(-splitInterval)
	s.start = s.end.Add(-72 * time.Hour)

	s.write(rnd, s.start, s.end.Add(-12*time.Hour))
	for _, n := range s.With("ingester") {
		r, err := s.client(n).Post(t.Context(), "/ingester/flush?wait=true")
		require.NoError(t, err)
		require.True(t, r.OK(), r.Body)
	}
	s.write(rnd, s.end.Add(-12*time.Hour), s.end.Add(-time.Hour))
	require.NoError(t, s.Nodes[0].Terminate(startTimeout))
	s.write(rnd, s.end.Add(-time.Hour), s.end)
	s.scenario.start(s.Nodes[0])
	return s
}

func (s *splitScenario) client(n *Node) *client.Client {
	if s.clients[n] == nil {
		s.clients[n] = client.Duramen(n.URL(), "split")
		s.t.Cleanup(s.clients[n].CloseIdle)
	}
	return s.clients[n]
}

// write stores the samples in (from, to]. The series with low numbers begin later, so the order of groups differs
// between the days.
func (s *splitScenario) write(rnd *rand.Rand, from, to time.Time) {
	c := s.client(s.reference)
	for at := from.Add(splitInterval); !at.After(to); at = at.Add(splitInterval) {
		n, request := int(at.Sub(s.start)/splitInterval), prompb.WriteRequest{}
		for i := max(0, 20-n/15); i < 40; i++ {
			named := func(name string) []prompb.Label {
				return []prompb.Label{
					{Name: "__name__", Value: name},
					{Name: "group", Value: fmt.Sprint(i / 8)},
					{Name: "pod", Value: fmt.Sprint(i)},
				}
			}
			request.Timeseries = append(request.Timeseries, prompb.TimeSeries{
				Labels:  named("x_total"),
				Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: float64(n) + rnd.Float64()}},
			}, prompb.TimeSeries{Labels: named("h"), Histograms: []prompb.Histogram{
				prompb.FromIntHistogram(at.UnixMilli(), tsdbutil.GenerateTestHistogram(int64(n*i))),
			}})
		}
		body, err := request.Marshal()
		require.NoError(s.t, err)
		s.waitFor("the write succeeds", func() bool {
			r, err := c.Push(s.t.Context(), client.V1, body)
			return err == nil && r.OK()
		})
	}
}

// query returns the response in a comparable form. It may be called from any goroutine.
func (s *splitScenario) query(c *client.Client, path, expr string) string {
	r, err := c.Get(s.t.Context(), "/api/v1/"+path+"?"+url.Values{
		"query": {expr}, "start": {fmt.Sprint(s.start.Unix())}, "end": {fmt.Sprint(s.end.Unix())},
		"time": {fmt.Sprint(s.end.Unix())}, "step": {"10m"},
	}.Encode())
	var body struct {
		Data            json.RawMessage
		Warnings, Infos []string
	}
	if err != nil || r.Status != http.StatusOK || json.Unmarshal([]byte(r.Body), &body) != nil {
		return fmt.Sprintln(r.Status, r.Body, err)
	}
	slices.Sort(body.Warnings)
	slices.Sort(body.Infos)
	return fmt.Sprintf("%s", body)
}

func (s *splitScenario) compare() {
	s.t.Helper()
	for _, expr := range splitQueries {
		for _, path := range []string{"query", "query_range"} {
			want := s.query(s.client(s.reference), path, expr)
			require.Regexp(s.t, `"metric"|a mix of|same labelset`, want, expr)
			require.Equal(s.t, want, s.query(s.client(s.splitter), path, expr), expr)
		}
	}
}

func (s *splitScenario) count(n *Node, name string, fragments ...string) float64 {
	value, err := s.client(n).Metric(s.t.Context(), "duramen_querier_"+name, fragments...)
	require.NoError(s.t, err)
	return value
}

// served returns the number of pieces that n has received.
func (s *splitScenario) served(n *Node) float64 {
	// The metric does not exist before the first piece.
	value, _ := s.client(n).Metric(s.t.Context(), "duramen_grpc_requests_total", "Evaluate")
	return value
}

// interrupt pauses a querier, sends a query that needs it, and calls fault while the query waits.
func (s *splitScenario) interrupt(victim *Node, fault func(...*Node)) {
	const expr = `sum by (group) (rate(x_total[30m]))`
	c, want := s.client(s.splitter), s.query(s.client(s.reference), "query", expr)
	s.waitFor("the querier receives a piece", func() bool {
		served := s.served(victim)
		require.Equal(s.t, want, s.query(c, "query", expr))
		return s.served(victim) > served
	})

	repeated := func() float64 {
		return s.count(s.splitter, "pieces_total", "failed") + s.count(s.splitter, "pieces_total", "slow")
	}
	before, done := repeated(), s.count(s.splitter, "pieces_total")
	require.NoError(s.t, victim.Pause())
	got := make(chan string, 1)
	go func() { got <- s.query(c, "query", expr) }()
	s.waitFor("the other pieces end", func() bool { return s.count(s.splitter, "pieces_total") > done })
	fault(victim)
	require.Equal(s.t, want, <-got)
	require.Greater(s.t, repeated(), before)
}

func TestSplitQueriesMatchUnsplitQueries(t *testing.T) {
	rnd := newRand(t)
	s := newSplitScenario(t, rnd)
	s.waitFor("results of pieces are cached", func() bool {
		s.compare()
		cached, err := s.client(s.splitter).Metric(t.Context(), "duramen_querier_range_steps_total", `"cache"`)
		return err == nil && cached > 0 && s.count(s.splitter, "pieces_total", "remote") > 0
	})
	require.Positive(t, s.count(s.splitter, "split_restarts_total", `"order"`))
	require.Zero(t, s.count(s.reference, "pieces_total"))

	s.end = s.end.Add(splitInterval)
	s.query(s.client(s.splitter), "query_range", splitQueries[0])
	s.write(rnd, s.end.Add(-splitInterval), s.end) // This invalidates the last cached step.
	s.compare()

	s.interrupt(s.helpers[0], s.kill)
	s.compare()
}

// TestChaosOfSplitQueries kills or freezes -e2e.faults queriers during split queries. No query may fail.
func TestChaosOfSplitQueries(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("requires -e2e.faults")
	}
	rnd := newRand(t)
	s := newSplitScenario(t, rnd)
	for range *faultCount {
		victim := s.helpers[rnd.IntN(len(s.helpers))]
		s.start = s.start.Truncate(splitInterval).Add(time.Duration(rnd.IntN(300)) * time.Second) // avoids the cache
		switch rnd.IntN(3) {
		case 0:
			s.interrupt(victim, s.kill)
		case 1:
			s.interrupt(victim, func(...*Node) {})
		default:
			time.AfterFunc(time.Duration(rnd.IntN(200))*time.Millisecond, victim.SignalKill)
		}
		s.compare()
		victim.Kill()
		s.scenario.start(victim)
	}
}
