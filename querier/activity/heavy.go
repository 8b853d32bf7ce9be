package activity

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxHeavyQueries limits the number of distinct queries whose cost is tracked. They use at most
	// 3 MB, and typically about 500 kB.
	maxHeavyQueries = 500
	// maxTenants limits the number of tenants whose query cost is tracked. They use at most a few
	// MB.
	maxTenants = 10_000
)

// heavyKey identifies a query in the statistics of expensive queries. All executions with the same
// key count as one query, and their costs are summed.
type heavyKey struct {
	tenant, kind, query string
	browsing            bool
}

func keyOf(r *Request) heavyKey { return heavyKey{r.Tenant, r.Kind, r.Query, r.Source.Browsing} }

// Heavy is an entry in the list of the most expensive queries. It sums the resource usage of all
// executions of one query in the last hour. The embedded Request describes the latest execution.
type Heavy struct {
	Request
	Last int64 `json:"last"` // end time of the latest execution, in Unix milliseconds
	// Count is the number of executions.
	Count int64 `json:"count"`
	Use
}

// Heavy returns the cost of each distinct query that the tenant ran in the last hour, in no
// particular order. An empty tenant matches all tenants.
func (q *Queries) Heavy(tenant string) []Heavy {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.heavy.expire(q.now())
	found := []Heavy{}
	for _, s := range q.heavy.sums {
		if tenant == "" || tenant == s.last.Tenant {
			times, use := s.total()
			found = append(found, Heavy{s.last, s.at.UnixMilli(), times, use})
		}
	}
	return found
}

// TenantUse is the number and total cost of a tenant's queries in the last hour.
type TenantUse struct {
	Count int64 `json:"count"`
	Use
}

// Tenants returns the time and resources that each tenant's queries used in the last hour, keyed by
// tenant ID. If the tenant argument is not empty, the result contains only that tenant.
func (q *Queries) Tenants(tenant string) map[string]TenantUse {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tenants.expire(q.now())
	found := map[string]TenantUse{}
	for id, s := range q.tenants.sums {
		if tenant == "" || tenant == id {
			times, use := s.total()
			found[id] = TenantUse{times, use}
		}
	}
	return found
}

// orders lists the sort orders for the most expensive queries. It maps the name of each order to a
// function that returns the sort key. Larger keys come first.
var orders = map[string]func(*Heavy) float64{
	"cpu":      func(h *Heavy) float64 { return h.CPUSeconds },
	"seconds":  func(h *Heavy) float64 { return h.Seconds },
	"count":    func(h *Heavy) float64 { return float64(h.Count) },
	"samples":  func(h *Heavy) float64 { return float64(h.Samples) },
	"bytes":    func(h *Heavy) float64 { return float64(h.BytesRead) },
	"requests": func(h *Heavy) float64 { return float64(h.BucketRequests) },
	"last":     func(h *Heavy) float64 { return float64(h.Last) },
}

// MergeHeavy merges the lists of expensive queries that several processes report, and sums the
// costs of each query. It returns the most expensive queries first, cut to the given limit.
//
// The "order" argument names the cost to sort by, and defaults to "cpu". An unknown name is an
// errkind.Invalid error.
func MergeHeavy(order string, limit int, lists ...[]Heavy) (all []Heavy, err error) {
	by, ok := orders[cmp.Or(order, "cpu")]
	if !ok {
		return nil, errkind.New(errkind.Invalid, "invalid parameter sort %q: must be one of %s", order,
			strings.Join(slices.Sorted(maps.Keys(orders)), ", "))
	}

	sums := map[heavyKey]int{}
	all = []Heavy{}
	for _, h := range slices.Concat(lists...) {
		i, known := sums[keyOf(&h.Request)]
		if !known {
			sums[keyOf(&h.Request)] = len(all)
			all = append(all, h)
			continue
		}
		sum := &all[i]
		sum.Count += h.Count
		sum.Use.Add(h.Use)
		if h.Last > sum.Last {
			sum.Last, sum.Request = h.Last, h.Request
		}
	}

	slices.SortFunc(all, func(a, b Heavy) int {
		return cmp.Or(cmp.Compare(by(&b), by(&a)), cmp.Compare(a.Query, b.Query))
	})
	return all[:min(limit, len(all))], nil
}
