package ruler

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/poll"
)

func TestGroupWithoutMemoryFailsVisiblyAndRecovers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(singleRuleGroup("a", "vector(1)"))
		m := w.startMember("m", w.dir())
		w.sleep(time.Minute)

		release := w.fillBudget()
		omitted := rulestore.Group{Namespace: "ns", OmittedBytes: 1, RuleGroup: rulefmt.RuleGroup{Name: "c"}}
		w.define(singleRuleGroup("a", "vector(1000)"), singleRuleGroup("b", "vector(1)"), omitted)
		w.sleep(2 * time.Minute)
		groups := m.ruler.Groups(testTenant)
		for _, g := range groups {
			require.Contains(t, g.LoadError, "memory account")
			require.Less(t, g.BehindSeconds, 1.0)
		}
		require.Equal(t, "firing", groups[0].Rules[0].State, "the previous version must continue")
		require.ErrorContains(t, m.ruler.CheckStoppedRules(), "3 rule group(s)")

		release()
		w.sleep(time.Minute)
		groups = m.ruler.Groups(testTenant)
		require.Equal(t, "vector(1000)", groups[0].Rules[0].Query)
		require.Equal(t, "firing", groups[1].Rules[0].State)

		w.fillBudget()
		w.define()
		w.sleep(time.Minute)
		require.Empty(t, w.accounts.Usage(testTenant))
		require.NoError(t, m.ruler.CheckStoppedRules())
	})
}

// slowParser needs one second for the expression "slow".
type slowParser struct{ parser.Parser }

func (p slowParser) ParseExpr(text string) (parser.Expr, error) {
	if text == "slow" {
		time.Sleep(time.Second)
	}
	return p.Parser.ParseExpr(text)
}

func TestSlowRulesDelayNoOtherTenant(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newStubBackend(t, 100)
		w.sets["slow"] = &rulestore.Set{}
		for i := range 20 {
			g := singleRuleGroup(fmt.Sprint(i), "slow")
			g.Rules = slices.Repeat(g.Rules, 50)
			w.sets["slow"].Groups = append(w.sets["slow"].Groups, g)
		}
		opts := Options{Parser: slowParser{parser.NewParser(parser.Options{})}}
		r, err := New(Config{EvaluationInterval: time.Minute}, opts, w, w, w, w, w, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		s := r.Service()
		require.NoError(t, s.Start(t.Context()))
		loaded := func() int {
			return len(slices.DeleteFunc(r.Groups(""), func(g GroupState) bool { return len(g.Rules) == 0 }))
		}
		time.Sleep(time.Millisecond)
		require.Equal(t, 100, loaded())
		time.Sleep(maxAnalysisTime)
		require.Equal(t, 101, loaded())

		for _, g := range r.groups {
			if g.tenant == "slow" && g.change(g.deletedDefinition()) {
				defer func() { require.True(t, g.scheduler.deleted(), "a deletion must not wait for the loading") }()
			}
		}
		time.Sleep(2 * time.Second)
		require.NoError(t, s.Stop())
	})
}

func TestGroupIsDeletedDuringSlowReload(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, slow := newStubBackend(t, 0), singleRuleGroup("a", "slow")
		slow.Rules = slices.Repeat(slow.Rules, 50)
		opts := Options{Parser: slowParser{parser.NewParser(parser.Options{})}}
		r, err := New(Config{EvaluationInterval: time.Minute}, opts, w, w, w, w, w, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		g := newGroup(r.deps, testTenant, definition{Group: &slow}, takeover{time.Now(), time.Now(), true})
		exited := make(chan struct{})
		g.start(t.Context(), func() { close(exited) })
		defer func() { g.stop(); <-exited }()
		time.Sleep(time.Minute)

		g.mu.Lock()
		g.loader.externalLabels = labels.FromStrings("region", "old") // causes a reload
		g.mu.Unlock()
		for start := time.Now(); g.change(g.deletedDefinition()); time.Sleep(syncInterval) { // like syncGroups
			require.Less(t, time.Since(start), 5*time.Minute)
		}
	})
}

// hangingStore counts its running queries, which end only when they are canceled.
type hangingStore struct {
	*stubBackend

	running atomic.Int64
}

func (s *hangingStore) QueryRule(
	ctx context.Context, _ string, _ []string, _ string, _ time.Time,
) (promql.Vector, []string, error) {
	s.running.Add(1)
	defer s.running.Add(-1)
	<-ctx.Done()
	return nil, nil, ctx.Err()
}

func TestDeletionBehindAnEditCancelsEvaluations(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := &hangingStore{stubBackend: newStubBackend(t, 0)}
		r, err := New(Config{EvaluationInterval: time.Minute}, Options{Parser: parser.NewParser(parser.Options{})},
			w, w, w, w, w, time.Now, slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		first, edited := singleRuleGroup("a", "first"), singleRuleGroup("a", "edited")
		g := newGroup(r.deps, testTenant, definition{Group: &first}, takeover{time.Now(), time.Now(), true})
		exited := make(chan struct{})
		g.start(t.Context(), func() { close(exited) })
		defer func() { g.stop(); <-exited }()
		poll.Until(t, func() bool { return w.running.Load() > 0 }, time.Hour, time.Second)

		edited.ChangedAt = time.Now().UnixMilli()
		g.change(definition{Group: &edited})
		g.change(g.deletedDefinition())
		time.Sleep(5 * time.Second)
		require.Zero(t, w.running.Load())
	})
}

func TestRecreatedGroupWithoutMemoryReleasesOldSeries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w, group := newTestEnv(t), singleRuleGroup("a", "vector(1)")
		w.define(group)
		m := w.startMember("m", w.dir())
		w.sleep(time.Minute)
		w.fillBudget()
		w.define()
		w.sleep(syncInterval)
		group.Rules = slices.Repeat(group.Rules, 10)
		w.define(group)
		w.sleep(time.Minute)
		require.NotEmpty(t, m.ruler.Groups(testTenant)[0].LoadError)
		m.stop()
		require.Empty(t, w.accounts.Usage(testTenant))
	})
}
