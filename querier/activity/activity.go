// Package activity tracks the running queries of a querier and the most expensive queries of the
// last hour. Queries.Begin registers a query, Queries.Running and Queries.Heavy list queries with
// their cost, and Queries.Stop cancels a query. The data covers only this process and uses a
// bounded amount of memory. Merge and MergeHeavy combine the lists of several queriers.
package activity

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// ErrStopped is the context cancellation cause of a query that was canceled with Queries.Stop.
var ErrStopped = errors.New("query was stopped by a user via DELETE /api/v1/queries or the Activity page")

const (
	// maxText is the length in bytes to which a stored query is truncated. Handwritten and
	// dashboard queries are shorter.
	maxText = 4 << 10
	// maxName is the length in bytes to which the other strings of a Request are truncated.
	maxName = 200
)

// Request describes a query as it is known before execution. Start, End and Step are in
// milliseconds.
type Request struct {
	// ID is the identifier that the client chose for the query. If it is empty, Queries.Begin
	// generates one.
	ID string `json:"id"`
	// Tenant holds the joined IDs, such as "a|b", if the query reads several tenants. Such a query
	// appears only in the lists of all tenants, because its text and its cost reveal details of each.
	Tenant string `json:"tenant"`
	// Kind names the API endpoint: query, query_range, series, labels, label_values, metric_names,
	// label_names, cardinality, federate or read. It is rule for a rule evaluation.
	Kind   string `json:"kind"`
	Query  string `json:"query"`
	Start  int64  `json:"start"`
	End    int64  `json:"end"`
	Step   int64  `json:"step,omitempty"`
	Source Source `json:"source"`
}

// Source identifies the origin of a query. Dashboard and Panel are set for queries from Grafana.
type Source struct {
	// RuleGroup is "namespace/name" of the rule group, if the query belongs to a rule.
	RuleGroup string `json:"rule_group,omitempty"`
	Dashboard string `json:"dashboard,omitempty"`
	Panel     string `json:"panel,omitempty"`
	UserAgent string `json:"user_agent,omitempty"`
	// Browsing is true if the client claims that a user interface has generated the query.
	Browsing bool `json:"browsing,omitempty"`
}

// Running describes a query that is executing or queued, and its cost so far.
type Running struct {
	Request
	Member string `json:"member,omitempty"`
	Since  int64  `json:"since"`
	// State is the current phase of the query. It is "evaluating", or names the resource that the
	// query waits for: "permit" (a concurrency slot), "ingesters", "blocks" or "client".
	State string `json:"state"`
	Use
}

// running is the internal state of a query that is executing or queued in this process.
type running struct {
	Request
	since time.Time
	cost  *readcost.Cost
	stop  context.CancelCauseFunc
}

// Queries tracks the running and recently finished queries of one process. It is safe for
// concurrent use.
type Queries struct {
	now func() time.Time

	mu      sync.Mutex
	running map[*running]struct{}
	heavy   hourlyTotals[heavyKey, Request]
	tenants hourlyTotals[string, struct{}]
}

// New returns an empty query tracker that uses now as its clock.
func New(now func() time.Time) *Queries {
	return &Queries{
		now:     now,
		running: map[*running]struct{}{},
		heavy:   newHourlyTotals[heavyKey, Request](maxHeavyQueries),
		tenants: newHourlyTotals[string, struct{}](maxTenants),
	}
}

// Begin adds a query to the list of running queries. The caller must call the returned function
// exactly once, when the query has finished. The time between the two calls is added to the query's
// cost.
//
// The returned context carries a readcost.Cost, which accumulates the query's running time and
// resource usage. If the query is aborted with Queries.Stop, the context is canceled with the cause
// ErrStopped.
func (q *Queries) Begin(ctx context.Context, r Request) (_ context.Context, end func()) {
	if r.ID == "" {
		r.ID = strconv.FormatUint(rand.Uint64(), 16)
	}
	r.truncateAndClone()

	n := &running{Request: r, since: q.now()}
	ctx, n.stop = context.WithCancelCause(ctx)
	ctx, n.cost = readcost.New(ctx)
	worked := n.cost.Work()

	q.mu.Lock()
	defer q.mu.Unlock()
	q.running[n] = struct{}{}
	return ctx, func() {
		worked()
		n.stop(nil)
		use, now := UseOf(n.cost), q.now()
		q.mu.Lock()
		defer q.mu.Unlock()
		delete(q.running, n)
		q.heavy.add(keyOf(&n.Request), n.Request, now, use)
		id, charged := chargeFor(n.Tenant, use)
		q.tenants.add(id, struct{}{}, now, charged)
	}
}

// chargeFor returns the tenant whose totals include a query, and the cost to add to them. For a query of
// several tenants, the first tenant is charged for the time. The amounts of data are omitted, because
// they would reveal the size of the other tenants.
func chargeFor(tenants string, use Use) (tenantID string, charged Use) {
	first, _, several := strings.Cut(tenants, tenant.Separator)
	if several {
		use = Use{Seconds: use.Seconds, CPUSeconds: use.CPUSeconds, QueueSeconds: use.QueueSeconds}
	}
	return first, use
}

// Running returns the running queries, oldest first. If tenantID or id is not empty, it returns only
// the queries with that tenant or ID.
func (q *Queries) Running(tenantID, id string) []Running {
	q.mu.Lock()
	defer q.mu.Unlock()
	found := []Running{}
	for n := range q.running {
		if n.matches(tenantID, id) {
			found = append(found,
				Running{Request: n.Request, Since: n.since.UnixMilli(), State: queryState(n.cost), Use: UseOf(n.cost)})
		}
	}
	sortRunning(found)
	return found
}

// Stop cancels the tenant's running queries that have the given ID, and returns their number. An
// empty tenantID matches all tenants. An empty id matches no query.
func (q *Queries) Stop(tenantID, id string) (stopped int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for n := range q.running {
		if id != "" && n.matches(tenantID, id) {
			n.stop(ErrStopped)
			stopped++
		}
	}
	return stopped
}

func (n *running) matches(tenantID, id string) bool {
	return (tenantID == "" || tenantID == n.Tenant) && (id == "" || id == n.ID)
}

// queryState returns the state to display for a running query, such as "queued" or "evaluating".
// The state depends on what the query is waiting for, which is recorded in c.
func queryState(c *readcost.Cost) string {
	switch c.Times().Waiting {
	case readcost.ConcurrencySlot:
		return "queued"
	case readcost.Ingesters:
		return "ingesters"
	case readcost.BlocksReady:
		return "blocks"
	case readcost.Client:
		return "client"
	default:
		return "evaluating"
	}
}

// Merge combines the running queries of several processes into one list, oldest first.
func Merge(lists ...[]Running) []Running {
	all := []Running{}
	for _, list := range lists {
		all = append(all, list...)
	}
	sortRunning(all)
	return all
}

func sortRunning(all []Running) {
	slices.SortFunc(all, func(a, b Running) int {
		return cmp.Or(cmp.Compare(a.Since, b.Since), cmp.Compare(a.ID, b.ID))
	})
}

// truncateAndClone truncates the strings of r and copies them. Without the copy, a substring would
// keep the client's whole request in memory.
func (r *Request) truncateAndClone() {
	r.Query = truncate(r.Query, maxText)
	for _, name := range []*string{
		&r.ID, &r.Tenant, &r.Kind, &r.Source.RuleGroup, &r.Source.Dashboard, &r.Source.Panel, &r.Source.UserAgent,
	} {
		*name = truncate(*name, maxName)
	}
}

// truncate returns a copy of text. If text is longer than limit bytes, the copy is cut to that
// length and ends with an ellipsis.
func truncate(text string, limit int) string {
	if len(text) <= limit {
		return strings.Clone(text)
	}
	return strings.ToValidUTF8(text[:limit], "") + "…"
}
