package rulememory

import (
	"github.com/duramendb/duramen/internal/memaccount"
)

// HeapBytes estimates the heap memory for n bytes of text. The allocator rounds sizes up.
func HeapBytes[T int | uint64](n T) int64 { return int64(n + n/8) }

// AlertBytes returns the memory that a tenant's account holds for alerts and other results.
func AlertBytes(accounts *memaccount.Accounts, tenantID string) int64 {
	return accounts.Usage(tenantID)[memaccount.Alerts.String()]
}

// ParsedBytes estimates the memory of a parsed PromQL expression with its compiled regular expressions.
func ParsedBytes(expr string) int64 { return 100 * int64(len(expr)) }
