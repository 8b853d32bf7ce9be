package engine

import (
	"github.com/duramendb/duramen/tenant/budget/admission"
)

// These methods expose internals to the tests in package engine_test, which use the HTTP API.

func (e *Engine) AbortLargest(used, limit int64) bool { return e.guard.abortLargest(used, limit) }

func (e *Engine) RunningEvaluations() int { return len(e.guard.running) }

func (e *Engine) Cores() *admission.Semaphore { return e.res.Cores.Semaphore }
