package rulesapi

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// itemBytes is the size of a rule or a group as JSON, without its texts.
const itemBytes = 250

// responseMemory is the charge for a response. The data of a response embeds it, so that the HTTP handler can
// release it after sending.
type responseMemory struct {
	charge memaccount.Charge
	limit  int64 // of the account
}

// Release releases the memory of the response.
func (m *responseMemory) Release() { m.charge.Release() }

// add charges n more bytes of JSON.
func (m *responseMemory) add(n int64) error {
	total := m.charge.Bytes() + rulememory.ResponseCopies*n
	err := m.charge.Resize(total)
	if err != nil && total > m.limit {
		return errkind.New(errkind.Unprocessable, "response is too large; list the rules with group_limit or "+
			"exclude_alerts: %w", err)
	}
	return err
}

// turn lets the requests of one tenant build their responses one at a time. The size of the rulers' states is
// not known before they arrive, so they cannot be charged in advance.
type turn struct {
	users   int           // guarded by API.mu
	fetches atomic.Uint64 // number of started fetches

	lock    chan struct{} // guards the following fields
	fetched uint64        // the number of the fetch that returned view
	view    view
}

// withView passes the tenant's current view to build, which must not modify it. Waiting requests share a view,
// so that a slow ruler delays each of them at most twice. If the error is nil, the caller must release the result.
func (a *API) withView(
	ctx context.Context, tenantID string, build func(view, *responseMemory) error,
) (*responseMemory, error) {
	t, leave := a.joinTurn(tenantID)
	defer leave()
	arrival := t.fetches.Load()
	select {
	case t.lock <- struct{}{}:
		defer func() { <-t.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if t.fetched <= arrival { // An earlier fetch may lack a change that the client has made.
		t.view, t.fetched = view{}, 0
		number := t.fetches.Add(1)
		v, err := a.view(ctx, tenantID)
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return nil, err
		}
		t.view, t.fetched = v, number
	}

	memory := &responseMemory{a.accounts.NewCharge(tenantID, memaccount.Requests), a.accounts.Limit(tenantID)}
	if err := build(t.view, memory); err != nil {
		memory.Release()
		return nil, err
	}
	return memory, nil
}

func (a *API) joinTurn(tenantID string) (t *turn, leave func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if t = a.turns[tenantID]; t == nil {
		t = &turn{lock: make(chan struct{}, 1)}
		a.turns[tenantID] = t
	}
	t.users++
	return t, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if t.users--; t.users == 0 {
			delete(a.turns, tenantID)
		}
	}
}
