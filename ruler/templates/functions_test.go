package templates

import (
	"context"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

// Package fmt follows a nested pointer if the verb is not valid for pointers.
func TestFormattedSizeCoversNestedSamples(t *testing.T) {
	lset := map[string]string{}
	for i := range 100 {
		lset[fmt.Sprint("label", i)] = "x"
	}
	query := func(context.Context, string, time.Time) (promql.Vector, error) {
		return slices.Repeat(promql.Vector{{Metric: labels.FromMap(lset)}}, 10), nil
	}
	call := reflect.ValueOf(functions(t.Context(), time.Time{}, query, &url.URL{})["query"])
	result := call.Call([]reflect.Value{reflect.ValueOf("up")})[0].Interface()
	args := []any{map[string]any{"arg0": map[string]any{"arg0": result}}}
	require.GreaterOrEqual(t, maxFormattedSize("%999s", reflect.ValueOf(args)), len(fmt.Sprintf("%999s", args...)))
}
