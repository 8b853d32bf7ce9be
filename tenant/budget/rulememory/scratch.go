// Package rulememory charges the temporary memory of rules to the account of their tenant. Scratch is
// the entry point. docs/concepts/isolation.md explains the design.
package rulememory

import (
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// guaranteedBytes is the size up to which a Scratch succeeds even if the account is full.
	guaranteedBytes = 256 << 10
	// baseCredit is the credit of a holder that has no state.
	baseCredit = 1 << 20
)

// Scratch is the charge for memory that processes a tenant's state, such as the copies of its alerts.
//
// That work must continue if the tenant has no room for more state. A Scratch therefore counts as
// working memory up to a credit, which must be proportional to the state. Only the rest counts as state.
// The budget for state thereby also bounds the sum over all tenants.
//
// A Scratch is not safe for concurrent use. The zero Scratch accepts every size.
type Scratch struct{ working, state memaccount.Charge }

// NewScratch returns an empty Scratch that charges the two given uses.
func NewScratch(accounts *memaccount.Accounts, tenantID string, working, state memaccount.Use) Scratch {
	return Scratch{accounts.NewCharge(tenantID, working), accounts.NewCharge(tenantID, state)}
}

// StateBytes returns the part of the charge that counts as state.
func (s *Scratch) StateBytes() int64 { return s.state.Bytes() }

// Reserve raises the charge to at least n bytes. The error wraps memaccount.ErrExhausted. It is retryable
// only if working memory is lacking.
func (s *Scratch) Reserve(n, credit int64) error {
	if n <= s.working.Bytes()+s.state.Bytes() {
		return nil
	}
	working := max(s.working.Bytes(), min(n, baseCredit+credit))
	if working <= guaranteedBytes {
		s.working.Force(working)
	} else if err := s.working.Resize(working); err != nil {
		return err
	}
	return errkind.Wrap(errkind.Unprocessable, s.state.Resize(n-working))
}

// Shrink lowers the charge to at most n bytes.
func (s *Scratch) Shrink(n int64) {
	s.working.Force(min(n, s.working.Bytes()))
	s.state.Force(min(n-s.working.Bytes(), s.state.Bytes()))
}
