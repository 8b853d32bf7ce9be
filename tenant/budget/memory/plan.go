// Package memory divides the memory limit of a process among its consumers.
//
// A consumer is a cache, a buffer or a kind of work that holds memory. Its budget is the number of
// bytes that it may hold. DetectLimit finds the limit, and NewPlan computes all budgets from it.
// Each component enforces its own budget. Pool does this for the buffers into which queries read
// chunks.
package memory

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sort"
	"strings"

	"github.com/duramendb/duramen/internal/unitfmt"
)

// usablePercent is the percentage of the limit that all budgets together may use, and the soft limit
// of the Go runtime. The remainder is for memory that the runtime does not manage.
const usablePercent = 90

// Plan holds the budgets of one process.
type Plan struct {
	// Limit is the memory limit that the plan divides.
	Limit Limit
	// GoLimit is the soft limit for the Go runtime, in bytes.
	GoLimit int64

	demands demands
	budgets [consumerCount]int64
}

// NewPlan divides the limit among the consumers of a process. It is pure.
//
// Budgets that the operator has set apply unchanged. The other consumers share the remainder, but
// keep at least half of their default budget. The sum can therefore exceed the limit, which Check
// reports.
func NewPlan(limit Limit, process Process, overrides Overrides) *Plan {
	p := &Plan{Limit: limit, demands: process.demands(), GoLimit: usable(min(limit.Bytes, limit.Available))}

	defaults := p.demands.divide(limit.Bytes)
	for c := range p.demands {
		p.demands[c].minBytes = max(p.demands[c].minBytes, defaults[c]/2)
	}
	overrides.apply(&p.demands, limit.Bytes)
	p.budgets = p.demands.divide(limit.Bytes)

	if process.onlyReadsBlocks() {
		p.GoLimit = min(p.GoLimit, p.storeGatewayGoLimit())
	}
	return p
}

func usable(limit int64) int64 { return limit / 100 * usablePercent }

// storeGatewayGoLimit returns a soft limit that keeps the process within 1.2 times its caches and
// buffers. A store-gateway holds little else, and the page cache can use the saved memory.
func (p *Plan) storeGatewayGoLimit() int64 {
	const programBytes = 32 << 20
	held := p.budgets[IndexDirectories] + p.budgets[IndexPages] + p.budgets[ChunkBuffers]
	return max(held+held/5-programBytes, 2*programBytes)
}

// Bytes returns the budget of a consumer. It is 0 if the process does not have the consumer.
func (p *Plan) Bytes(c Consumer) int64 { return p.budgets[c] }

// APIQueryBytes returns the part of the Queries budget that is for API queries. See QueryBudgetsFor.
func (p *Plan) APIQueryBytes() int64 { return int64(float64(p.budgets[Queries]) / queriesPerAPIByte) }

// TenantBytes returns the default limit of a tenant's memory account. It is three quarters of the budgets
// that the account covers. The pools of these budgets give one tenant about the same part, so the
// default does not restrict a process that has only one tenant.
func (p *Plan) TenantBytes() int64 {
	return (p.budgets[Requests]/4 + p.budgets[Queries]/4 + p.budgets[TenantState]/4) * 3
}

// Total returns the sum of all budgets.
func (p *Plan) Total() int64 { return sum(p.budgets) }

// Check returns an error if the budgets allow the process to run out of memory.
func (p *Plan) Check() error {
	errs := []error{p.checkGoLimit()}
	if p.Limit.Bytes > p.Limit.Available {
		errs = append(errs, fmt.Errorf("memory.limit_bytes is %s, but only %s are available to the process",
			unitfmt.Bytes(p.Limit.Bytes), unitfmt.Bytes(p.Limit.Available)))
	}
	if queries := p.demands[Queries]; queries.setting != "" && p.budgets[Queries] == 0 {
		errs = append(errs, fmt.Errorf("%s is 0, so queries have no memory budget", queries.setting))
	}

	if p.Total() > usable(p.Limit.Bytes) {
		fixes := []string{"add memory"}
		for _, d := range p.demands {
			if d.setting != "" {
				fixes = append(fixes, "lower "+d.setting)
			}
		}
		errs = append(errs, fmt.Errorf("the memory budgets total %s, which exceeds %d%% of the limit of %s (%s); %s",
			unitfmt.Bytes(p.Total()), usablePercent, unitfmt.Bytes(p.Limit.Bytes), p.Limit.Source,
			strings.Join(fixes, ", or ")))
	}
	return errors.Join(errs...)
}

// Log logs the budgets, and a warning if Check fails.
func (p *Plan) Log(log *slog.Logger) {
	attrs := []any{"limit_bytes", p.Limit.Bytes, "source", p.Limit.Source, "total_bytes", p.Total()}
	for c, d := range p.demands {
		if d.active {
			attrs = append(attrs, d.name+"_bytes", p.budgets[c])
		}
	}
	log.Info("memory budgets", attrs...)

	if err := p.Check(); err != nil {
		log.Warn("memory settings conflict", "err", err)
	}
}

// divide returns the largest budgets that are proportional to the weights, lie within the bounds of
// each consumer and fit into the limit. If the limit is too small, their sum exceeds it.
func (ds *demands) divide(limit int64) [consumerCount]int64 {
	const (
		// minScale keeps the minimum sizes of some consumers from starving the others.
		minScale = 0.25
		// At maxScale, every consumer has reached its upper bound.
		maxScale  = 100
		scaleStep = 0.001
	)
	budgetsAt := func(step int) (budgets [consumerCount]int64) {
		for c, d := range ds {
			budgets[c] = d.budget(limit, minScale+scaleStep*float64(step))
		}
		return budgets
	}
	tooLarge := sort.Search(maxScale/scaleStep, func(step int) bool { return sum(budgetsAt(step)) > usable(limit) })
	return budgetsAt(max(tooLarge-1, 0))
}

// sum adds the budgets. The result saturates, because an operator can set any size.
func sum(budgets [consumerCount]int64) (total int64) {
	for _, n := range budgets {
		total += min(n, math.MaxInt64-total)
	}
	return total
}
