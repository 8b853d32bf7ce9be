// Package leasecheck provides memory limits that fail a test if a request or a query has not released its memory
// when the test ends.
//
// The checks are cleanup functions. Create the limits before the components that use them, so that these
// components stop first.
package leasecheck

import (
	"log/slog"
	"testing"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// Limiter returns a limiter whose requests may hold maxBytes together.
func Limiter(t testing.TB, maxBytes int64) *inflight.Limiter {
	l := inflight.New(inflight.Config{MaxBytes: maxBytes, MaxRequests: 2}, tenant.ClientKey,
		slog.New(slog.DiscardHandler), nil)
	t.Cleanup(func() {
		if n := l.HeldBytes(); n != 0 {
			t.Errorf("leaked lease: requests still hold %d bytes", n)
		}
	})
	return l
}

// Accounts returns memory accounts. It checks only their working memory, because state outlives requests.
func Accounts(t testing.TB, cfg memaccount.Config) *memaccount.Accounts {
	a := memaccount.New(cfg, slog.New(slog.DiscardHandler), nil)
	t.Cleanup(func() {
		for _, id := range a.Tenants() {
			for _, use := range []memaccount.Use{memaccount.Requests, memaccount.Queries, memaccount.QueryBuffers} {
				if n := a.Usage(id)[use.String()]; n != 0 {
					t.Errorf("leaked lease: tenant %s still holds %d bytes for %s", id, n, use)
				}
			}
		}
	})
	return a
}
