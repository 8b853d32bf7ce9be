package engine

import (
	"context"
	"errors"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/memory"
)

// slot is one query's place among the limited number of queries that may run concurrently. The
// query's memory limit depends on the type of slot that it holds. A slot is not safe for concurrent
// use.
type slot struct {
	engine      *Engine
	lane        *lane
	tenantID    string
	slow, large bool
	// Nil while no slot is held; a query that was not admitted takes a slot only when it becomes
	// large.
	releaseFunc func()
	// charge holds the whole memory limit of the slot, because the Prometheus engine reports its usage
	// only when a query has ended.
	charge memaccount.Charge
	// parsedBytes and listedBytes are the memory that the query keeps while it waits for another slot. They
	// are for its parsed expressions, and for the series and labels that it has already listed.
	parsedBytes, listedBytes int64
}

// newSlot returns a slot that is not held yet. The queue is charged for it.
func (e *Engine) newSlot(ctx context.Context, l *lane, queue string) *slot {
	scope, _ := tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
	return &slot{
		engine: e, lane: e.laneFor(l, append([]string{queue}, scope.Tenants...)), tenantID: queue,
		charge: e.res.Accounts.NewCharge(queue, memaccount.Queries),
	}
}

// release gives up the query's concurrency slot, so that another query can run. It does nothing if
// no slot is held.
func (p *slot) release() {
	p.charge.Release()
	if p.releaseFunc != nil {
		p.releaseFunc()
	}
}

// memoryLimit returns the number of bytes that the query may hold, or 0 if there is no limit. The
// receiver may be nil.
func (p *slot) memoryLimit() int64 {
	switch {
	case p == nil:
		return 0
	case p.large:
		return p.lane.memoryClasses.large
	default:
		return p.lane.memoryClasses.small
	}
}

// exchange releases the query's concurrency slot and then waits for a slot of a different kind. The
// "slow" argument requests a slot for a query that reads object storage. The "large" argument
// requests a slot with the higher memory limit.
func (p *slot) exchange(ctx context.Context, slow, large bool) (err error) {
	p.release()
	p.slow, p.large = slow, large
	pool := p.lane.queries
	if large {
		pool = p.lane.largeQueries
	}
	if err := p.checkPressure(); err != nil {
		return err
	}

	waiting := p.engine.res.Accounts.NewCharge(p.tenantID, memaccount.QueryBuffers)
	if err := waiting.ResizeOrReject(p.parsedBytes + p.listedBytes); err != nil {
		return err
	}
	p.releaseFunc, err = pool.acquire(ctx, p.tenantID, slow)
	waiting.Release()

	if err == nil {
		err = p.checkPressure() // It may have risen during the wait.
	}
	if err == nil {
		err = p.charge.ResizeOrReject(max(p.memoryLimit(), p.parsedBytes))
	}
	if err != nil {
		p.release()
	}
	return err
}

var errMemoryPressure = &errkind.Error{
	Kind: errkind.Unavailable, RetryAfter: queueFullRetryAfter,
	Err: errors.New("the process is near its memory limit, so it rejects large queries; retry later, select fewer " +
		"series, or the operator can add memory"),
}

// checkPressure rejects a large query if the process is near its memory limit. Rules are rejected last.
func (p *slot) checkPressure() error {
	limit := memory.HighPressure
	if p.lane.forRules {
		limit = memory.CriticalPressure
	}
	if !p.large || p.engine.res.Pressure() < limit {
		return nil
	}
	p.engine.metrics.pressureRejections.Inc()
	return errMemoryPressure
}

// makeRoom waits for a large slot if parsing needs more bytes than a regular slot has.
func (p *slot) makeRoom(ctx context.Context, bytes int64) error {
	if limit := p.memoryLimit(); p.large || limit == 0 || bytes <= max(limit, minWorkingBytes) {
		return nil
	}
	return p.exchange(ctx, p.slow, true)
}

// holdParsed reserves memory for parsed expressions. CheckExpressions bounds their size, so they may exceed a
// large slot if the tenant's account has room.
func (p *slot) holdParsed(ctx context.Context, bytes int64) error {
	if err := p.makeRoom(ctx, bytes); err != nil {
		return err
	}
	p.parsedBytes = bytes
	return p.charge.ResizeOrReject(max(p.memoryLimit(), bytes))
}
