package backtest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

const plainRule = "{alert: A, expr: m}"

// source returns the result of every expression at one time.
type source func(ctx context.Context, at time.Time) (promql.Vector, error)

func (s source) query(
	ctx context.Context, _, _ string, start, end time.Time, step time.Duration, use func(promql.Matrix) error,
) ([]string, error) {
	var matrix promql.Matrix
	rows := map[uint64]int{}
	for at := start; !at.After(end); at = at.Add(step) {
		vector, err := s(ctx, at)
		if err != nil {
			return nil, err
		}
		for _, sample := range vector {
			i, ok := rows[sample.Metric.Hash()]
			if !ok {
				i = len(matrix)
				rows[sample.Metric.Hash()] = i
				matrix = append(matrix, promql.Series{Metric: sample.Metric})
			}
			matrix[i].Floats = append(matrix[i].Floats, promql.FPoint{T: at.UnixMilli(), F: sample.F})
		}
	}
	return nil, use(matrix)
}

func clock(_ context.Context, at time.Time) (promql.Vector, error) {
	return promql.Vector{{F: float64(at.Unix())}}, nil
}

func newHandler(t *testing.T, s source, accountBytes int64) *Handler {
	values := tenant.DefaultValues()
	values.MaxAlertsPerRule, values.RuleQueryOffset = 3, 0
	accounts := memaccount.New(memaccount.Config{StateBytes: accountBytes, DefaultLimit: accountBytes},
		slog.New(slog.DiscardHandler), nil)
	t.Cleanup(func() { require.Empty(t, accounts.Tenants()) })
	return New(Options{
		Query: s.query, Limits: tenant.StaticLimits(values), Parser: parser.NewParser(parser.Options{}),
		Accounts: accounts, Interval: time.Minute, Timeout: time.Minute, Now: time.Now,
		ExternalURL: func() string { return "" },
	})
}

func post(ctx context.Context, h *Handler, tenantID, rule, params string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(tenant.WithID(ctx, tenantID), http.MethodPost,
		"/?rule="+url.QueryEscape(rule)+"&"+params, nil))
	return w
}

// The reference is one AlertingRule that runs at every step, and expands the labels itself.
func TestPeriodsEqualPrometheusDespiteFailedEvaluations(t *testing.T) {
	const steps = 300
	texts := []string{
		"{{ $labels.i }}", `{{ if eq $labels.i "0" }}1{{ else }}{{ $labels.i }}{{ end }}`,
		"{{ $labels.i }}{{ $value }}", "{{ . }}", "{{$}}", "{{ $labels.i }}{{ gt now 9000.0 }}",
		`{{ if ne $labels.i "0" }}{{ $labels.i }}{{ end }}`,
	}
	for seed := range 3 * len(texts) {
		random := rand.New(rand.NewPCG(uint64(seed), 0))
		vectors, levels := make([]promql.Vector, steps), make([]int, 4)
		for step := range vectors {
			for i := range levels {
				if random.IntN(3) == 0 {
					levels[i] = random.IntN(4)
				}
				if lset := labels.FromStrings("i", fmt.Sprint(i)); levels[i] > 1 {
					vectors[step] = append(vectors[step], promql.Sample{Metric: lset, F: float64(levels[i])})
				}
			}
		}
		data := func(_ context.Context, at time.Time) (promql.Vector, error) {
			if at.Unix()/60%47 == 46 {
				return nil, errkind.New(errkind.Unprocessable, "many-to-many matching")
			}
			return vectors[at.Unix()/60], nil
		}
		limited := func(ctx context.Context, _ string, at time.Time) (promql.Vector, error) {
			if len(vectors[at.Unix()/60]) > 3 {
				return nil, errors.New("too many alerts")
			}
			return data(ctx, at)
		}

		hold, keep := time.Duration(random.IntN(7))*30*time.Second, time.Duration(random.IntN(7))*30*time.Second
		text, none := texts[seed%len(texts)], labels.EmptyLabels()
		reference := rules.NewAlertingRule("A", &parser.NumberLiteral{}, hold, keep, labels.FromStrings("i", text),
			none, none, "", true, slog.New(slog.DiscardHandler))
		want, failures := map[string]Period{}, 0
		for step := range int64(steps) {
			if _, err := reference.Eval(t.Context(), 0, time.Unix(60*step, 0).UTC(), limited, nil, 0); err != nil {
				failures++
			}
			reference.ForEachActiveAlert(func(a *rules.Alert) {
				if !a.FiredAt.IsZero() {
					want[fmt.Sprint(a.Labels, a.FiredAt)] = Period{a.ActiveAt, a.FiredAt, a.ResolvedAt}
				}
			})
		}

		rule := fmt.Sprintf("{alert: A, expr: m, for: %s, keep_firing_for: %s, labels: {i: %q}}", hold, keep, text)
		w := post(t.Context(), newHandler(t, data, 1<<30), "a", rule, fmt.Sprint("start=0&end=", 60*steps-1))
		var result Result
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &result))
		got := map[string]Period{}
		for _, a := range result.Alerts {
			for _, p := range a.Periods {
				got[fmt.Sprint(a.Labels, p.FiredAt)] = p
			}
		}
		require.NotEmpty(t, got, w.Body.String())
		require.Equal(t, want, got, rule)
		require.Len(t, want, result.Firings)
		require.Contains(t, w.Body.String(), fmt.Sprintf(`"%d of %d evaluations failed`, failures, steps))
	}
}

func TestInvalidRequestsAreRejected(t *testing.T) {
	h := newHandler(t, clock, 1<<30)
	for _, rule := range []string{
		"", "[", "- a", "{record: a, expr: m}", "{alert: A}", "{alert: A, expr: (}", "{alert: A, expr: m, four: 1m}",
		"{alert: A, expr: m, labels: {a: '{{'}}",
	} {
		require.Equal(t, http.StatusBadRequest, post(t.Context(), h, "a", rule, "").Code, rule)
	}
	for params := range strings.FieldsSeq(`start=NaN start=1e300 start=0001-01-01T00:00:00Z start=2&end=1 end=x end=%
		start=9999-01-01T00:00:00Z interval=0.5 interval=NaN interval=200y query_offset=-1`) {
		require.Equal(t, http.StatusBadRequest, post(t.Context(), h, "a", plainRule, params).Code, params)
	}
}

func TestResourcesAreBounded(t *testing.T) {
	flapping := func(_ context.Context, at time.Time) (promql.Vector, error) {
		return make(promql.Vector, at.Unix()%2), nil
	}
	failing := func(kind errkind.Kind) source {
		return func(_ context.Context, at time.Time) (promql.Vector, error) {
			if at.Unix() > 0 {
				return nil, errkind.New(kind, "injected")
			}
			return nil, nil
		}
	}
	const changing = "{alert: A, expr: m, labels: {a: '{{ $value }}'}"
	for name, c := range map[string]struct {
		source       source
		account      int64
		rule         string
		end, status  int
		responseText string
	}{
		"steps":           {clock, 1 << 30, plainRule, maxSteps, 422, "3000001 evaluations"},
		"firings":         {flapping, 1 << 30, plainRule, 3 * maxFirings, 422, "more than 100000 times"},
		"periods":         {flapping, 1 << 20, plainRule, 9000, 422, "memory"},
		"alerts":          {clock, 1 << 20, changing + "}", 200, 422, "memory"},
		"pending alerts":  {clock, 1 << 20, changing + ", for: 1m}", 900, 200, `"alerts":[]`},
		"shorter windows": {clock, 1 << 20, plainRule, 90_000, 200, `"firings":1,`},
		"failed queries":  {failing(errkind.Unprocessable), 1 << 30, plainRule, 9000, 422, "00:16:41Z: injected"},
		"outage":          {failing(errkind.Unavailable), 1 << 30, plainRule, 9, 503, "injected"},
	} {
		w := post(t.Context(), newHandler(t, c.source, c.account), "a", c.rule,
			fmt.Sprint("interval=1&start=0&end=", c.end))
		require.Equal(t, c.status, w.Code, "%s: %.500s", name, w.Body)
		require.Contains(t, w.Body.String(), c.responseText, name)
	}
}

func TestWindowsLeaveMemoryForQueries(t *testing.T) {
	var h *Handler
	h = newHandler(t, func(ctx context.Context, at time.Time) (promql.Vector, error) {
		accounts := h.opts.Accounts
		if accounts.Available("a", memaccount.QueryBuffers) < accounts.Capacity("a", memaccount.QueryBuffers)/2 {
			return nil, errors.New("the backtest holds more than half of the memory")
		}
		return clock(ctx, at)
	}, 2<<20)
	w := post(t.Context(), h, "a", plainRule, "")
	require.Equal(t, http.StatusOK, w.Code, w.Body.String())
}

func TestTenantRunsOneBacktestUntilTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := newHandler(t, func(ctx context.Context, _ time.Time) (promql.Vector, error) {
			if id, _ := tenant.FromContext(ctx); id == "slow" {
				<-ctx.Done()
			}
			return nil, nil
		}, 1<<30)
		var wg sync.WaitGroup
		bodies := make([]string, 1+maxWaiting)
		for i := range bodies {
			wg.Go(func() { bodies[i] = post(t.Context(), h, "slow", plainRule, "").Body.String() })
		}
		synctest.Wait()
		require.Equal(t, http.StatusTooManyRequests, post(t.Context(), h, "slow", plainRule, "").Code)
		require.Equal(t, http.StatusOK, post(t.Context(), h, "other", plainRule, "").Code)
		wg.Wait()
		for _, body := range bodies {
			require.Contains(t, body, "querier.timeout")
		}
	})
}

func TestOtherWarningsDoNotHideGaps(t *testing.T) {
	h, queries := newHandler(t, clock, 1<<30), 0
	h.opts.Query = func(
		_ context.Context, _, _ string, _, _ time.Time, _ time.Duration, use func(promql.Matrix) error,
	) ([]string, error) {
		if queries++; queries > 2*maxWarnings {
			return []string{incomplete.Warning("samples", "a zone was lost").Error()}, use(nil)
		}
		return []string{fmt.Sprint("noise ", queries)}, use(nil)
	}
	body := post(t.Context(), h, "a", plainRule, "interval=10s").Body.String()
	require.Equal(t, 1, strings.Count(body, "a zone was lost"))
	require.Equal(t, maxWarnings, strings.Count(body, "noise"))
}

func TestNotificationCount(t *testing.T) {
	for want, c := range map[string]struct {
		counts map[string]int
		err    error
	}{
		`}]}]}`:                      {},
		`],"notifications":{}}`:      {counts: map[string]int{}},
		`],"notifications":{"a":2}}`: {counts: map[string]int{"a": 2}},
		`],"warnings":["notifications were not counted: injected"]}`: {err: errors.New("injected")},
	} {
		h := newHandler(t, clock, 1<<30)
		h.opts.CountNotifications = func(
			_ context.Context, id string, a []Alert, end time.Time,
		) (map[string]int, error) {
			require.Equal(t, []any{"a", 1, int64(60)}, []any{id, len(a), end.Unix()})
			return c.counts, c.err
		}
		require.Contains(t, post(t.Context(), h, "a", plainRule, "start=0&end=90").Body.String(), want)
	}
}

func TestNeedsInstantQueries(t *testing.T) {
	for expr, want := range map[string]bool{
		"m @ END # comment\n()": true, "m @ start()": true, "rate(m[step()+1m])": true, "rate(m[1m+range()])": true,
		"limitk by (a) (1, m)": true, "info(m)": true,
		"m @ 100": false, `sum by (step) (end{a="start()"})`: false,
	} {
		require.Equal(t, want, needsInstantQueries(expr), expr)
	}
}
