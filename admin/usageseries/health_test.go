package usageseries

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	alerts "github.com/duramendb/duramen/deploy/prometheus"
	"github.com/duramendb/duramen/distributor/clients"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

const day = 24 * 60 // in minutes

// site connects real trackers, a recorder, a TSDB head and the bundled alerts about clients.
type site struct {
	t        testing.TB
	now      time.Time
	rand     *rand.Rand
	head     *tsdb.Head
	trackers []*clients.Tracker
	recorder *Recorder
	rules    []*rules.AlertingRule
	query    rules.QueryFunc

	stopped, unready, unreachable bool
	deleted                       map[string]tenantdeletion.Mark
	alter                         func(*datahealth.Observation)
	fired                         map[string]bool
}

func newSite(t testing.TB, distributors int) *site {
	s := &site{
		t: t, now: time.Date(2030, 1, 1, 0, 0, 10, 0, time.UTC), rand: rand.New(rand.NewPCG(1, 2)), head: newHead(t),
		trackers: make([]*clients.Tracker, distributors), fired: map[string]bool{},
	}
	s.restart()
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: time.Minute})
	s.query = rules.EngineQueryFunc(engine, s.recorder.src.Stored)
	groups, err := alerts.UsageAlerts()
	require.NoError(t, err)
	for _, r := range groups[1].Rules {
		if strings.Contains(r.Alert, "Client") || r.Alert == "DuramenTenantWritesRejected" {
			expr, err := parser.NewParser(parser.Options{}).ParseExpr(r.Expr)
			require.NoError(t, err)
			none := labels.EmptyLabels()
			s.rules = append(s.rules, rules.NewAlertingRule(r.Alert, expr, time.Duration(r.For), 0,
				none, none, none, "", true, slog.New(slog.DiscardHandler)))
		}
	}
	return s
}

// restart replaces all processes.
func (s *site) restart() {
	for i := range s.trackers {
		s.trackers[i] = clients.New(func() time.Time { return s.now }, slog.New(slog.DiscardHandler), nil)
	}
	s.recorder = newRecorder(s.head, Sources{
		IsOwner: func(int) bool { return true }, Health: s.observe,
		Usage:     func(context.Context, int) ([]*usage.Tenant, error) { return nil, nil },
		Deletions: func(context.Context) (map[string]tenantdeletion.Mark, error) { return s.deleted, nil },
	})
}

// observe treats the name of a credential as its setting "expect".
func (s *site) observe(_ context.Context, slice int) datahealth.Observation {
	o := datahealth.Observation{Now: s.now, Complete: !s.unreachable}
	o.Expect = func(name string) (auth.Expectation, bool) { return auth.Expectation(name), name != "deleted" }
	for _, tracker := range s.trackers {
		var r datahealth.Report
		if !s.unready {
			r.Writes = writestatus.Report{Uptime: time.Hour}
		}
		if !s.unreachable {
			r.Clients = tracker.Report(tenant.Selection{Slice: slice})
		}
		o.Reports = append(o.Reports, r)
	}
	if s.alter != nil {
		s.alter(&o)
	}
	return o
}

// write sends a request. client has a tenant, a credential and the clusters, separated by slashes.
func (s *site) write(client string, lagMinutes int, failures ...clients.Failure) {
	if s.stopped || s.unready {
		return
	}
	parts := strings.Split(client, "/")
	w := clients.Write{Samples: 1000, Lag: time.Duration(lagMinutes) * time.Minute, Failures: failures}
	w.Processed = len(failures) == 0 || failures[0].Samples > 0
	for _, cluster := range parts[2:] {
		w.AddCluster(cluster)
	}
	s.trackers[s.rand.IntN(len(s.trackers))].Record(parts[0], parts[1], &w)
}

// run calls traffic at a random time in each minute, and returns all alerts that have fired so far.
func (s *site) run(minutes int, traffic func(minute int)) []string {
	for minute := range minutes {
		next := s.now.Add(time.Minute)
		s.now = s.now.Add(time.Duration(s.rand.IntN(50)) * time.Second)
		traffic(minute)
		if s.now = next; s.stopped {
			continue
		}
		require.NoError(s.t, s.recorder.Record(s.t.Context(), s.now.Truncate(time.Minute)))
		for _, rule := range s.rules {
			_, err := rule.Eval(s.t.Context(), 0, s.now, s.query, &url.URL{}, 0)
			require.NoError(s.t, err)
			for _, a := range rule.ActiveAlerts() {
				if a.State == rules.StateFiring {
					s.fired[rule.Name()+" "+a.Labels.Get("tenant")+"/"+a.Labels.Get("client_cluster")] = true
				}
			}
		}
	}
	return slices.Collect(maps.Keys(s.fired))
}

func TestWeekWithoutFaultsRaisesNoClientAlert(t *testing.T) {
	s, backlog := newSite(t, 3), 0
	limited := clients.Failure{Reason: clients.ReasonRateLimited}
	require.Empty(t, s.run(7*day, func(m int) {
		during := func(start, length int) bool { return m >= start && m < start+length }
		s.stopped, s.unready, s.unreachable = during(2*day, 30), during(3*day, 30), during(4*day, 30)
		if m%700 == 0 || s.stopped {
			s.restart()
		}

		// After an outage, the rate limit lets the backlog shrink by one minute per minute.
		if s.stopped || s.unready {
			backlog++
		} else if backlog = max(0, backlog-1); backlog > 0 {
			s.write("steady/token/", backlog, limited)
		}
		s.write("steady/token/", backlog, clients.Failure{Reason: "out_of_order", Samples: 5})
		if m%500 > 7 { // The client restarts.
			s.write("restarting/token/", 0)
		}

		// The replicas of a pair fail in turn, and then send their backlog. One exporter has its own cluster label.
		for replica := range 2 {
			if since := (m + 300*replica) % 600; since > 40 {
				s.write("pair/continuous/prod", max(0, 80-since))
			}
		}
		if s.rand.IntN(3) == 0 {
			s.write("pair/continuous/elasticsearch/prod", 0)
		}
		if m%1000 == 999 { // a manual test
			s.write("pair/continuous/", 0)
		}

		if m%10 == 0 && m < 5*day {
			s.write("cron/token/", 7)
		}
		if m%day < 8*60 {
			s.write("office/token/", 0)
		}
		if during(day+600, 120) {
			s.write("office/token/", 30*day, limited)
		}
		if during(day, 2*day) {
			s.write("backfill/continuous/", 30*day, limited)
			s.write("laptop/intermittent/", 20)
		}
		if m < 5*day {
			s.write("renamed/old/prod", 0)
			s.write("deleted/token/", 0)
		} else {
			s.write("renamed/new/prod", 0)
			s.deleted = map[string]tenantdeletion.Mark{"deleted": {DeletionTime: 1}}
		}
	}))

	// A failed read must not erase the history.
	s.restart()
	stored := s.recorder.src.Stored
	s.recorder.src.Stored = storage.QueryableFunc(func(int64, int64) (storage.Querier, error) {
		return nil, errors.New("unavailable")
	})
	s.now = s.now.Add(time.Minute)
	s.write("steady/token/", 0)
	require.Error(t, s.recorder.Record(t.Context(), s.now.Truncate(time.Minute)))
	require.InDelta(t, 1, testutil.ToFloat64(s.recorder.healthFailures), 0)
	s.recorder.src.Stored = stored

	require.ElementsMatch(t, []string{
		"DuramenClientSilent steady/", "DuramenClientSilent restarting/", "DuramenClientSilent pair/prod",
		"DuramenClientSilent renamed/prod",
	}, s.run(11, func(int) {}))
	s.run(day, func(int) {})
	require.Empty(t, s.recorder.History("steady"))
}

func TestSilenceOfMostTenantsRaisesOneAlert(t *testing.T) {
	s := newSite(t, 1)
	first := func(n int) func(int) {
		return func(int) {
			for i := range n {
				s.write(fmt.Sprint(i, "/continuous/"), 0)
			}
		}
	}
	s.run(day+5, first(20))
	s.run(20, first(9))
	s.run(2, first(15))
	require.Equal(t, []string{"DuramenManyClientsSilent /"}, s.run(2, first(20)))
	require.Len(t, s.run(12, first(10)), 11)

	// A client that stops later has another cause.
	s.run(2, first(20))
	s.run(20, first(1))
	clear(s.fired)
	require.ElementsMatch(t, []string{"DuramenManyClientsSilent /", "DuramenClientSilent 0/"}, s.run(12, first(0)))
}

func TestPartialFailuresRaiseAlerts(t *testing.T) {
	s := newSite(t, 1)
	require.ElementsMatch(t, []string{
		"DuramenClientSilent shared/b", "DuramenTenantWritesRejected job/", "DuramenTenantWritesRejected limited/",
		"DuramenTenantWritesRejected discarded/", "DuramenTenantWritesRejected series/",
	}, s.run(45, func(m int) {
		s.write("shared/continuous/a", 0)
		if m < 10 {
			s.write("shared/continuous/b", 0)
		}
		if m%30 == 0 {
			s.trackers[0].RecordDenied(auth.RejectedWrite{Tenant: "job", Credential: "c", Reason: "expired_token"})
		}
		if m%15 < 4 {
			s.write("burst/token/", 0, clients.Failure{Reason: clients.ReasonRateLimited})
		}
		s.write("burst/token/", 0)
		s.write("limited/token/", 0, clients.Failure{Reason: clients.ReasonRateLimited})
		s.write("discarded/token/", 0, clients.Failure{Reason: "too_old", Samples: 10})
		s.write("series/token/", 0, clients.Failure{Reason: "series_limit", Samples: 1})
		s.trackers[0].RecordDenied(auth.RejectedWrite{Tenant: "invented", Credential: "c", Claimed: true})
	}))
}

func TestClientsAreBounded(t *testing.T) {
	s := newSite(t, 2)
	s.run(20, func(m int) {
		for i := range 500 {
			s.write(fmt.Sprint("a/token/", m, "\xff", i, strings.Repeat("é", 100)), 0)
		}
	})
	require.Len(t, s.recorder.History("a"), clients.MaxPerTenant+1)
	report := s.trackers[0].Report(tenant.Selection{Tenant: "a"})
	require.LessOrEqual(t, len(report["a"].Clients), clients.MaxPerTenant+1)
}

// BenchmarkManyTenants records the health of 100,000 tenants, each with one client.
func BenchmarkManyTenants(b *testing.B) {
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc) / (1 << 20)
	}
	s := newSite(b, 1)
	traffic := func(int) {
		for i := range 100_000 {
			s.write(fmt.Sprintf("team-%d/team-%[1]d-prometheus/production", i), 0)
		}
	}
	before := heap()
	traffic(0)
	tracker := heap() - before
	report, err := json.Marshal(s.observe(b.Context(), 1).Reports[0])
	require.NoError(b, err)
	require.Less(b, len(report), memberrpc.MaxResponseBytes)

	for b.Loop() {
		s.run(1, traffic)
	}
	b.ReportMetric(tracker, "MiB/distributor")
	b.ReportMetric(float64(len(report))/(1<<20), "MiB/report")
	b.ReportMetric(float64(s.head.NumSeries()), "series")
}
