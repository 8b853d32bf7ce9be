package templates

import (
	"context"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	amtemplate "github.com/prometheus/alertmanager/template"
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

	// The error of a comparison prints its operands in the same way, without metering.
	shared := map[string]any{}
	for i := range 1000 {
		shared[fmt.Sprint(i)] = reflect.ValueOf(result).Index(0).Interface()
	}
	budget := costBudget{time: expansionTime, bytes: expansionBytes}
	require.NoError(t, budget.chargeResult(reflect.ValueOf(args[0])))
	require.Error(t, budget.chargeResult(reflect.ValueOf(shared)))
}

func TestFormattedSizeDoesNotOverflow(t *testing.T) {
	args := reflect.ValueOf([]any{[]string{strings.Repeat("a", 3e6)}})
	require.Greater(t, maxFormattedSize(strings.Repeat("%", 38_000)+"%100000000d", args), maxCallBytes)
}

// The test tries each short format, including the malformed ones.
func TestFormattedSizeIsAnUpperBound(t *testing.T) {
	check := func(format string, args ...any) {
		bound, size := maxFormattedSize(format, reflect.ValueOf(args)), len(fmt.Sprintf(format, args...))
		if size > bound {
			t.Fatalf("%q with %T prints %d bytes; the bound is %d", format, args[0], size, bound)
		}
	}
	var extend func(format string, left int, arg any)
	extend = func(format string, left int, arg any) {
		check(format+"v", arg, 5000)
		for _, token := range []string{"%", "-", "1", "5000", ".", "[2]*", "[1]", "[", "#", "f"} {
			next := format + token
			if digits := len(next) - len(strings.TrimRight(next, "015")); left > 0 && digits <= 4 {
				extend(next, left-1, arg)
			}
		}
	}
	extend("%", 5, 1)
	for _, arg := range []any{"", "\xff", 1e308, 1e308 + 1e308i, make([]string, 100), amtemplate.KV{"": ""}} {
		extend("%", 2, arg)
	}
	check("%9999999d", 1)
}
