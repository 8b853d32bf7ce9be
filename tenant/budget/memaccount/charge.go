package memaccount

import (
	"errors"

	"github.com/duramendb/duramen/internal/errkind"
)

// Charge is the memory of one holder, such as a request or a rule. The holder must release it.
//
// A Charge is not safe for concurrent use, and must not be copied while it holds memory. The zero
// Charge belongs to no account and accepts every size.
type Charge struct {
	accounts *Accounts
	tenantID string
	use      Use
	bytes    int64
}

// NewCharge returns an empty charge to the tenant's account.
func (a *Accounts) NewCharge(tenantID string, use Use) Charge {
	return Charge{accounts: a, tenantID: tenantID, use: use}
}

// Bytes returns the size of the charge.
func (c *Charge) Bytes() int64 { return c.bytes }

// Grow adds n bytes to the charge. It returns the errors of Resize.
func (c *Charge) Grow(n int64) error { return c.Resize(c.bytes + n) }

// Resize sets the charge to n bytes. A charge that does not grow always succeeds. If the account has no
// room, Resize keeps the former size and returns an errkind.Limited error that wraps ErrExhausted.
func (c *Charge) Resize(n int64) error {
	if n <= c.bytes || c.accounts == nil {
		c.Force(n)
		return nil
	}
	if err := c.accounts.tryAdd(c.tenantID, c.use, n-c.bytes); err != nil {
		return err
	}
	c.bytes = n
	return nil
}

// Force sets the charge to n bytes, even if the account has no room. It is for memory that already
// exists and must not be dropped, such as acknowledged state after a restart.
func (c *Charge) Force(n int64) {
	if c.accounts != nil && n != c.bytes {
		c.accounts.add(c.tenantID, c.use, n-c.bytes)
	}
	c.bytes = n
}

// Release empties the charge. The holder may use it again.
func (c *Charge) Release() { c.Force(0) }

// ResizeOrReject is like Resize. If n bytes would not even fit into an empty account, the error is of kind
// errkind.Unprocessable, so that the client does not retry.
func (c *Charge) ResizeOrReject(n int64) error {
	err := c.Resize(n)
	if err != nil && n > c.accounts.Capacity(c.tenantID, c.use) {
		return &errkind.Error{Kind: errkind.Unprocessable, Err: errors.Unwrap(err)}
	}
	return err
}
