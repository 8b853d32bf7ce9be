package ruler

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// An idle group must have no goroutine, and stopping the ruler must not wait for the group's next
// evaluation.
func TestWaitingGroupsHaveNoGoroutine(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const groups = 100
		before, w := faketime.Goroutines(), newStubBackend(t, groups)
		r, err := New(Config{EvaluationInterval: time.Hour}, Options{}, w, w, w, w, w, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		s := r.Service()
		require.NoError(t, s.Start(t.Context()))
		time.Sleep(2 * time.Hour)
		synctest.Wait()
		require.Len(t, r.Groups(""), groups)
		require.Less(t, faketime.Goroutines()-before, 20)
		stopped := time.Now()
		require.NoError(t, s.Stop())
		require.Zero(t, time.Since(stopped))
	})
}

// If a change or a stop coincides with a due evaluation, the group must apply the change, and must
// exit immediately and exactly once. The race detector checks the synchronization of its workers.
func TestChangeAndStopAtEvaluationTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newStubBackend(t, 100)
		r, err := New(Config{EvaluationInterval: time.Minute}, Options{}, w, w, w, w, w, time.Now,
			slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		begin := time.Now()
		define := func(version int) definition {
			return definition{Group: &rulestore.Group{ChangedAt: begin.UnixMilli(), RuleGroup: rulefmt.RuleGroup{
				Name: "group", Limit: version, Rules: []rulefmt.Rule{{Record: "a", Expr: "b"}},
			}}}
		}
		var all sync.WaitGroup
		for number := range 200 {
			all.Go(func() {
				g := newGroup(r.deps, fmt.Sprint(number), define(0), takeover{done: begin, notBefore: begin})
				ended := make(chan struct{})
				g.start(t.Context(), func() { close(ended) })
				due := func() time.Duration { return time.Until(g.upTo(time.Now().Add(time.Hour))) }
				for version := range 50 {
					time.Sleep(due())
					require.True(t, g.change(define(version+1)))
					time.Sleep(time.Nanosecond) // Let all runnable goroutines finish.
					state, _ := g.state(time.Now())
					require.Zero(t, state.BehindSeconds)
					g.mu.Lock()
					require.Equal(t, version+1, g.loader.definition.Limit)
					g.mu.Unlock()
				}
				time.Sleep(due())
				stopped := time.Now()
				g.stop()
				<-ended
				require.Zero(t, time.Since(stopped))
			})
		}
		all.Wait()
	})
}
