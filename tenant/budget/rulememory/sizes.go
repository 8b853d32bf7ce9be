package rulememory

import (
	"unicode/utf8"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// HeapBytes estimates the heap memory for n bytes of text. The allocator rounds sizes up.
func HeapBytes[T int | uint64](n T) int64 { return int64(n + n/8) }

// AlertBytes returns the memory that a tenant's account holds for alerts and other results.
func AlertBytes(accounts *memaccount.Accounts, tenantID string) int64 {
	return accounts.Usage(tenantID)[memaccount.Alerts.String()]
}

// ParsedBytes estimates the memory of a parsed PromQL expression with its compiled regular expressions.
func ParsedBytes(expr string) int64 { return 100 * int64(len(expr)) }

// JSONBytes returns an upper bound for the length of the texts as JSON strings, each with a separator.
func JSONBytes(texts ...string) (n int64) {
	for _, text := range texts {
		n += int64(len(text) + len(`"",`))
		for _, r := range text {
			switch {
			case r == '"', r == '\\', r == '\n':
				n++
			case r < ' ', r == '<', r == '>', r == '&', r == '\u2028', r == '\u2029', r == utf8.RuneError:
				n += int64(len(`u0000`))
			}
		}
	}
	return n
}

// LabelsJSONBytes is like JSONBytes, for the names and values of label sets.
func LabelsJSONBytes(sets ...labels.Labels) (n int64) {
	for _, lset := range sets {
		lset.Range(func(l labels.Label) { n += JSONBytes(l.Name, l.Value) })
	}
	return n
}

// ResponseCopies is the memory of a response as a multiple of its JSON. It covers the encoded values, the
// growing buffer of the encoder, and the copy that the encoder returns.
const ResponseCopies = 4
