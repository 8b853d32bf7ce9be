package ruler

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

// slowStore needs 10.3 seconds for each query until it has recovered.
type slowStore struct {
	*stubBackend

	recovered atomic.Bool
}

func (s *slowStore) QueryRule(context.Context, string, []string, string, time.Time) (promql.Vector, []string, error) {
	if !s.recovered.Load() {
		time.Sleep(10300 * time.Millisecond)
	}
	return nil, nil, nil
}

func TestSlightlySlowGroupIsReportedBetweenItsSkips(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := &slowStore{stubBackend: newStubBackend(t, 0)}
		w.sets["slow"] = &rulestore.Set{Groups: []rulestore.Group{singleRuleGroup("a", "up")}}
		r, err := New(Config{EvaluationInterval: time.Minute}, Options{Parser: parser.NewParser(parser.Options{})},
			w, w, w, w, w, time.Now, slog.New(slog.DiscardHandler), nil)
		require.NoError(t, err)
		s := r.Service()
		require.NoError(t, s.Start(t.Context()))
		defer func() { require.NoError(t, s.Stop()) }()

		time.Sleep(30 * time.Minute)
		for range 100 {
			require.NotEmpty(t, r.Problems(tenant.Selection{}))
			time.Sleep(13 * time.Second)
		}
		w.recovered.Store(true)
		time.Sleep(3 * time.Minute)
		require.Empty(t, r.Problems(tenant.Selection{}))
	})
}
