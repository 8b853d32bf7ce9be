package templates

import (
	"context"
	"log/slog"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"
)

func TestCancellationStopsPrometheusBetweenAlerts(t *testing.T) {
	guard, group := New(groupWithAnnotation("{{ 1 }}"), Options{
		ExternalURL: &url.URL{}, QueryOffset: func() time.Duration { return 0 }, MaxAlerts: func() int { return 0 },
	})
	rule := rules.NewAlertingRule("A", &parser.NumberLiteral{}, 0, 0, labels.EmptyLabels(),
		labels.FromMap(group.Rules[0].Annotations), labels.EmptyLabels(), "", true, slog.New(slog.DiscardHandler))
	query := guard.Query(0, func(context.Context, string, time.Time) (promql.Vector, error) {
		return slices.Clone(someAlerts), nil
	}, &testMemory{})

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	calls := 0
	_, err := rule.Eval(ctx, 0, time.Now(), func(ctx context.Context, q string, at time.Time) (promql.Vector, error) {
		defer cancel()
		calls++
		return query(ctx, q, at)
	}, &url.URL{}, 0)
	require.Error(t, err)
	require.Equal(t, 3, calls, "the expression and two alerts")
	require.Zero(t, rule.ActiveAlertsCount())
}
