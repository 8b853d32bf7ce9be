// Package backtest computes when an alerting rule would have fired in the past. Handler is the entry point, and
// serves POST /api/v1/rule_preview.
//
// A backtest reads the rule's expression with consecutive range queries, whose step is the evaluation interval.
// Package templates expands the labels, and Prometheus' AlertingRule applies "for" and "keep_firing_for".
// A backtest writes no series and sends no notification.
package backtest

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// maxRunning limits the backtests of all tenants, because they also use CPU outside of query slots. A tenant
	// runs one backtest at a time, and maxWaiting more can wait.
	maxRunning = 4
	maxWaiting = 8
)

// Result is the response of a backtest.
type Result struct {
	// Start and End are the times of the first and the last evaluation.
	Start time.Time `json:"start"`
	End   time.Time `json:"end"`
	// Interval is the evaluation interval in seconds.
	Interval float64 `json:"interval"`
	// Firings is the number of periods of all alerts.
	Firings int `json:"firings"`
	// Alerts are sorted by labels. Alerts that were only pending are omitted.
	Alerts []Alert `json:"alerts"`
	// Notifications is the number of notifications by receiver, or nil if that is unknown.
	Notifications map[string]int `json:"notifications,omitzero"`
	Warnings      []string       `json:"warnings,omitempty"`
}

// Alert is one label set with the periods in which it fired, oldest first. The labels include alertname, but no
// external labels.
type Alert struct {
	Labels  labels.Labels `json:"labels"`
	Periods []Period      `json:"periods"`
}

// Period holds the evaluation times at which an alert became pending, fired and resolved. ResolvedAt is zero if
// the alert still fires at the end of the backtest.
type Period struct {
	ActiveAt   time.Time `json:"activeAt"`
	FiredAt    time.Time `json:"firedAt"`
	ResolvedAt time.Time `json:"resolvedAt,omitzero"`
}

// QueryFunc evaluates an expression at each step in [start, end], and passes the result to use. If start equals
// end, it must run an instant query. The matrix is valid until use returns. An error of kind
// errkind.Unprocessable means that a shorter range may succeed.
type QueryFunc func(
	ctx context.Context, tenantID, expr string, start, end time.Time, step time.Duration,
	use func(promql.Matrix) error,
) (warnings []string, err error)

// Options holds the dependencies of a Handler. Only Accounts and CountNotifications may be nil.
type Options struct {
	Query  QueryFunc
	Limits tenant.LimitsSource
	// Parser must bound the cost of parsing.
	Parser   parser.Parser
	Accounts *memaccount.Accounts
	// Interval is the default evaluation interval.
	Interval time.Duration
	// Timeout limits a whole backtest, including its time in the queue.
	Timeout time.Duration
	// ExternalURL returns the value of $externalURL in templates.
	ExternalURL func() string
	Now         func() time.Time
	// CountNotifications returns the number of notifications that the alerts would have caused until end, by
	// receiver. It must not modify the alerts. Its error becomes a warning.
	CountNotifications func(ctx context.Context, tenantID string, alerts []Alert, end time.Time) (map[string]int, error)
}

// Handler runs the backtests of all tenants. It is safe for concurrent use.
type Handler struct {
	opts  Options
	slots *admission.Semaphore
}

// New returns a Handler.
func New(opts Options) *Handler {
	return &Handler{opts: opts, slots: admission.New(admission.Config{
		Capacity: maxRunning, TenantCapacity: 1, LeastHeldFirst: true,
		MaxWaiting: func(string) int { return maxWaiting },
	})}
}

// ServeHTTP runs a backtest for the tenant in the request's context. The caller must limit the size of the body.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tenantID, err := tenant.FromContext(r.Context())
	if err != nil {
		errkind.WriteError(w, err)
		return
	}
	memory := &meter{charge: h.opts.Accounts.NewCharge(tenantID, memaccount.QueryBuffers)}
	defer memory.charge.Release()

	ctx, cancel := context.WithTimeout(r.Context(), h.opts.Timeout)
	defer cancel()
	result, err := h.backtest(ctx, r, tenantID, memory)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			err = errkind.New(errkind.Unprocessable, "backtest took longer than %s (querier.timeout); use a shorter "+
				"time range or a longer interval: %w", h.opts.Timeout, err)
		}
		errkind.WriteError(w, err)
		return
	}

	// A stalled client must not keep the memory. Only test writers lack deadline support.
	controller := http.NewResponseController(w)
	_ = controller.SetWriteDeadline(time.Now().Add(h.opts.Timeout))
	errkind.WriteJSON(w, http.StatusOK, result)
	_ = controller.SetWriteDeadline(time.Time{})
}

func (h *Handler) backtest(ctx context.Context, r *http.Request, tenantID string, memory *meter) (*Result, error) {
	times, warnings, err := h.parseSchedule(r, tenantID)
	if err != nil {
		return nil, err
	}
	release, err := h.slots.Acquire(ctx, admission.Request{Tenant: tenantID})
	if errors.As(err, new(*admission.QueueFullError)) {
		return nil, &errkind.Error{
			Kind: errkind.Limited, RetryAfter: time.Second, Err: errors.New("too many concurrent backtests"),
		}
	}
	if err != nil {
		return nil, err
	}
	defer release()

	rule, err := rulestore.ParseAlertingRule([]byte(r.Form.Get("rule")), h.opts.Parser, memory.add)
	if err != nil {
		return nil, err
	}
	replay, err := newReplay(&h.opts, tenantID, rule, times, memory)
	if err != nil {
		return nil, err
	}
	if err := replay.run(ctx); err != nil {
		return nil, err
	}

	result := &Result{
		Start: times.start, End: times.at(times.steps - 1), Interval: times.interval.Seconds(),
		Firings: replay.alerts.firings, Alerts: replay.alerts.fired(), Warnings: append(warnings, replay.warnings()...),
	}
	if count := h.opts.CountNotifications; count != nil {
		if counts, err := count(ctx, tenantID, result.Alerts, result.End); err != nil {
			result.Warnings = append(result.Warnings, "notifications were not counted: "+err.Error())
		} else {
			result.Notifications = counts
		}
	}
	return result, nil
}

// meter adds up the memory of one backtest, and charges its peak to the tenant.
type meter struct {
	charge memaccount.Charge
	used   int64
}

// add counts n more bytes, unless it returns an error. It charges in steps, because a charge takes a shared lock.
func (m *meter) add(n int64) error {
	const step = 64 << 10
	if m.used+n > m.charge.Bytes() {
		if err := m.charge.ResizeOrReject(m.used + n + step); err != nil {
			return err
		}
	}
	m.used += n
	return nil
}

func (m *meter) free(n int64) { m.used -= n }
