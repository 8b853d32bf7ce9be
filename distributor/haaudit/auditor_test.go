package haaudit

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

func TestTenantsTakeTurnsWithinTheirMemory(t *testing.T) {
	log, now := slog.New(slog.DiscardHandler), time.Now()
	accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 20}, log, nil)
	a := New(nil, tenant.StaticLimits(tenant.DefaultValues()), accounts, log, nil)
	for id, standbys := range map[string]int{"large": 1000, "small": 2} {
		for i := range standbys {
			s := a.Standby(id, hapair.Source{Cluster: fmt.Sprint(i), Replica: "b"}, now)
			for key := uint64(1); s != nil && key < 100; key++ {
				s.Add(key, labels.FromStrings("a", strings.Repeat("x", 1000)), 1, now)
			}
		}
	}
	require.InDelta(t, 375<<10, accounts.Usage("large")["audits"], 20<<10)
	require.Error(t, accounts.Check())

	audits := map[string]int{}
	for i := range time.Duration(4) {
		s := a.next(now.Add(tolerance + i))
		s.take(now.Add(tolerance))
		audits[s.tenant]++
	}
	require.Equal(t, map[string]int{"large": 2, "small": 2}, audits)

	require.Nil(t, a.next(now.Add(idleTime)))
	require.Empty(t, a.tenants)
	require.Empty(t, accounts.Tenants())
}

func TestBlockedProbeDoesNotStopTheAudits(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		blocked := func(ctx context.Context, _ string, _ []ingesterapi.Probe) ([]bool, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		log := slog.New(slog.DiscardHandler)
		accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 20}, log, nil)
		a := New(blocked, tenant.StaticLimits(tenant.DefaultValues()), accounts, log, nil)
		s := a.Standby("a", hapair.Source{Cluster: "c", Replica: "b"}, time.Now())
		s.Add(1, labels.FromStrings("a", "x"), 1, time.Now())
		time.Sleep(tolerance)
		a.audit(t.Context(), s)
		require.Equal(t, 1.0, testutil.ToFloat64(a.audits.WithLabelValues("failed")))
	})
}

func TestUnreachableIngestersAreNoEvidence(t *testing.T) {
	responses := []memberrpc.Response[[]bool]{{Value: []bool{true, false}}, {Value: []bool{false, false}}}
	failed := []memberrpc.Unreachable{{Member: "1", Zone: "a"}, {Member: "2", Zone: "a"}, {Member: "3", Zone: "b"}}
	found, err := mergeResponses(2, responses, failed[:2], 2)
	require.NoError(t, err)
	require.Equal(t, []bool{true, false}, found)
	_, err = mergeResponses(2, responses, failed, 2)
	require.Error(t, err)
	_, err = mergeResponses(3, responses, nil, 2)
	require.Error(t, err)
}

func TestProbeCoversOneScrapeInterval(t *testing.T) {
	const interval = 30 * 60_000
	s := &Standby{salt: 1}
	s.Add(1, labels.EmptyLabels(), 0, time.Now())
	require.LessOrEqual(t, probeOf(s.sample[0]).MinTime, int64(-interval))
	s.Observe(1, interval, time.Now())
	require.EqualValues(t, -interval, probeOf(s.sample[0]).MinTime)
	s.Observe(1, interval+1000, time.Now())
	require.Equal(t, -tolerance.Milliseconds(), probeOf(s.sample[0]).MinTime)
}

func TestWitnessIsAnUnexpectedSeriesAndOutlastsNewTargets(t *testing.T) {
	probe := func(_ context.Context, _ string, probes []ingesterapi.Probe) (found []bool, _ error) {
		for _, p := range probes {
			found = append(found, p.Labels.Get("instance") != "new")
		}
		return found, nil
	}
	a := New(probe, tenant.StaticLimits(tenant.DefaultValues()), nil, slog.New(slog.DiscardHandler), nil)
	var missing []series
	for _, instance := range []string{"localhost:9090", "[::1]:9090", "app:80", "new"} {
		missing = append(missing, series{labels: labels.FromStrings("__name__", "go_sql", "instance", instance)})
	}
	witness, lost, err := a.selectWitness(t.Context(), "t", missing)
	require.NoError(t, err)
	require.False(t, lost)
	require.Equal(t, "app:80", witness.labels.Get("instance"))
}
