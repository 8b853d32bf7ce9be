package distributor

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// startAudit runs an auditor that probes the series that the fixture has pushed.
func (f *haFixture) startAudit() *haaudit.Auditor {
	probe := func(_ context.Context, _ string, probes []ingesterapi.Probe) (found []bool, _ error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, p := range probes {
			want := p.Labels.String()
			found = append(found, slices.ContainsFunc(f.series, func(s string) bool {
				return s == want || p.Partial && strings.HasSuffix(s, want[1:])
			}))
		}
		return found, nil
	}
	f.opts.HAAuditor = haaudit.New(probe, f.limits, nil, slog.New(slog.DiscardHandler), nil)
	var running sync.WaitGroup
	running.Go(func() { _ = f.opts.HAAuditor.Run(f.t.Context()) })
	f.t.Cleanup(running.Wait)
	return f.opts.HAAuditor
}

// sendTargets sends the metric m for the instances in [from, to), and further metrics for the first of them.
func (f *haFixture) sendTargets(replica string, from, to int, further ...string) {
	var all []prompb.TimeSeries
	add := func(name string, instance int) {
		s := haSeries("prod", replica, 1)
		s.Labels = lset("__name__", name, "__replica__", replica, "cluster", "prod", "instance", fmt.Sprint(instance))
		all = append(all, s)
	}
	for i := from; i < to; i++ {
		add("m", i)
	}
	for _, name := range further {
		add(name, from)
	}
	require.Less(f.t, f.send(all...).Code, 300)
}

func TestAuditReportsLostSeriesUntilTheLeaderSendsThem(t *testing.T) {
	for name, c := range map[string]struct {
		from, to, rounds int
		further          []string
	}{
		"shards":        {from: 60, to: 260, rounds: 4},
		"tiny shard":    {from: 60, to: 61, rounds: 4},
		"one target":    {to: 61, rounds: 250},
		"one metric":    {to: 60, rounds: 380, further: []string{"x"}},
		"other metrics": {to: 1, rounds: 4, further: []string{"x", "y"}},
	} {
		t.Run(name, func(t *testing.T) {
			runHA(t, func(t *testing.T, f *haFixture) {
				auditor := f.startAudit()
				for round := range c.rounds + 100 {
					f.sendTargets("a", 0, 60)
					f.sendTargets("b", c.from, c.to, c.further...)
					if round >= c.rounds {
						require.Len(t, auditor.Losses("t"), 1, "round %d", round)
					}
					time.Sleep(7 * time.Second)
				}
				require.Error(t, auditor.Check())
				require.Equal(t, "b", auditor.Losses("t")[0].Replica)

				for range 50 {
					f.sendTargets("a", c.from, c.to, c.further...)
					f.sendTargets("b", c.from, c.to, c.further...)
					time.Sleep(7 * time.Second)
				}
				require.NoError(t, auditor.Check())
			})
		})
	}
}

// The alert needs a finding that lasts for 6 minutes, and two scrapes that show it.
func TestAuditReportsRareWritesLongEnoughForTheAlert(t *testing.T) {
	const round = 10 * time.Second
	for name, c := range map[string]struct{ writes, everyRounds int }{
		"one write": {1, 1}, "one minute": {6, 1}, "every 7 minutes": {3, 42}, "every 20 minutes": {2, 120},
	} {
		t.Run(name, func(t *testing.T) {
			runHA(t, func(t *testing.T, f *haFixture) {
				auditor := f.startAudit()
				var reported, longest time.Duration
				for i := range 240 {
					f.sendTargets("a", 0, 5)
					if i%c.everyRounds == 0 && i/c.everyRounds < c.writes {
						f.sendTargets("b", 5, 6)
					}
					time.Sleep(round)
					if reported += round; auditor.Check() == nil {
						reported = 0
					}
					longest = max(longest, reported)
				}
				require.Greater(t, longest, 8*time.Minute)
				require.NoError(t, auditor.Check(), "the finding must end")
			})
		})
	}
}

// The standby finds each new target first, has a metric of its own, and retries. Then it becomes the leader.
func TestAuditAcceptsHealthyPair(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		auditor := f.startAudit()
		for round := range 120 {
			if round < 60 || round > 70 {
				f.sendTargets("a", 0, 10+round/4)
			}
			for range 3 {
				f.sendTargets("b", 0, 10+(round+2)/4, "prometheus_own")
			}
			time.Sleep(9 * time.Second)
			require.NoError(t, auditor.Check(), "round %d", round)
		}
	})
}

// The metrics of a replica about itself differ all the time. Other series differ briefly.
func TestAuditAcceptsExpectedDifferences(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		auditor := f.startAudit()
		for round := range 400 {
			f.sendTargets("a", 0, 20)
			f.sendTargets("b", 0, 20, "prometheus_own", "ALERTS", fmt.Sprint("brief", round/50))
			time.Sleep(9 * time.Second)
			require.NoError(t, auditor.Check(), "round %d", round)
		}
	})
}
