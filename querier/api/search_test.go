package api

import (
	"context"
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
)

type filterFunc func(value string) (bool, float64)

func (f filterFunc) Accept(value string) (bool, float64) { return f(value) }

func TestCanceledSearchStopsScoringAndReturnsNoPartialResult(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var scored []string
	hints := &storage.SearchHints{Filter: filterFunc(func(value string) (bool, float64) {
		if scored = append(scored, value); value == "b" {
			cancel()
		}
		return true, 1
	})}

	results := search(ctx, hints, []string{"a", "b", "c", "d"}, nil, nil)
	require.Equal(t, []string{"a", "b"}, scored)
	require.False(t, results.Next())
	require.ErrorIs(t, results.Err(), context.Canceled)
}
