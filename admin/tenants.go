package admin

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
)

// tenantUsageMethod is the RPC method that fetches the per-tenant resource usage from an instance.
const tenantUsageMethod memberrpc.Method[usageRequest, usage.Report] = "tenant-use"

// defaultLookback is the default of the "since" parameter of GET /api/v1/tenants.
const defaultLookback = time.Hour

type usageRequest struct {
	tenant.Selection

	// Lookback is the duration over which the growth of in-memory series is measured, or 0 for the default.
	Lookback time.Duration
	// Label is the name of a label by whose values the active series are counted, or "".
	Label string
}

func (a *API) reportTenantUsage(ctx context.Context, request usageRequest) (usage.Report, error) {
	selected, lookback := request.Selection, cmp.Or(request.Lookback, defaultLookback)
	if err := checkSelection(selected); err != nil {
		return usage.Report{}, err
	}

	var report usage.Report
	if a.proc.Ingester != nil {
		since, written, err := a.proc.Ingester.Usage(ctx, selected, lookback, request.Label)
		if err != nil {
			return report, err
		}
		report.Since, report.Written = since.UnixMilli(), written
		report.Deleting = a.proc.Ingester.DeletingTenants()
	}
	if a.proc.Distributor != nil {
		report.Rejected = a.proc.Distributor.Rejections()
	}
	if a.proc.Compactor != nil {
		report.Stored = a.proc.Compactor.Sizes()
	}
	if a.proc.Queries != nil {
		report.Queries = a.proc.Queries.Tenants(selected.Tenant)
	}

	report.Rejected = slices.DeleteFunc(report.Rejected,
		func(r distributor.TenantRejections) bool { return !selected.Has(r.Tenant) })
	report.Stored = slices.DeleteFunc(report.Stored,
		func(s compactor.TenantSize) bool { return !selected.Has(s.Tenant) })
	maps.DeleteFunc(report.Queries, func(id string, _ activity.TenantUse) bool { return !selected.Has(id) })
	if selected.Slice == 0 {
		report.Memory = a.memoryAccounts(selected.Tenant, report.Written)
	}
	return report, nil
}

// memoryAccounts returns the account of one tenant. If tenantID is empty, it returns the accounts that hold
// memory, and those of the tenants that have written samples.
func (a *API) memoryAccounts(tenantID string, written []ingester.TenantUsage) map[string]usage.Memory {
	ids := []string{tenantID}
	if tenantID == "" {
		ids = a.proc.Accounts.Tenants()
		for _, u := range written {
			ids = append(ids, u.Tenant)
		}
	}
	accounts := map[string]usage.Memory{}
	for _, id := range ids {
		m := usage.Memory{LimitBytes: a.proc.Accounts.Limit(id), Uses: a.proc.Accounts.Usage(id)}
		for _, bytes := range m.Uses {
			m.Bytes += bytes
		}
		accounts[id] = m
	}
	return accounts
}

// parseLookback parses the URL parameter "since". It returns 0 if the parameter is empty.
func parseLookback(since string) (time.Duration, error) {
	if since == "" {
		return 0, nil
	}
	lookback, err := duration.Parse(since)
	if err != nil || lookback <= 0 || lookback > 24*time.Hour {
		return 0, errkind.New(errkind.Invalid, "parameter since is %q; must be a positive duration of at most 24h",
			since)
	}
	return lookback, nil
}

// TenantList is the response of GET /api/v1/tenants.
type TenantList struct {
	// Total is the usage summed over all tenants. Found is the number of tenants that match the
	// "find" parameter. Tenants lists the matching tenants, truncated to the "limit" parameter.
	Total   usage.Totals    `json:"total"`
	Found   int             `json:"found"`
	Tenants []*usage.Tenant `json:"tenants"`
	// Since is the time of the earlier series count from which growth is computed, in milliseconds
	// since the Unix epoch.
	Since int64 `json:"since"`
	// Missing lists the instances that did not respond. The reported usage may be too low if it is
	// not empty.
	Missing []memberrpc.Unreachable `json:"missing,omitempty"`
}

// defaultTenants and maxTenants are the default and the maximum of the "limit" parameter of GET
// /api/v1/tenants.
const defaultTenants, maxTenants = 100, 10_000

// Tenants handles GET /api/v1/tenants. It returns the cluster-wide usage of one tenant, or of all
// tenants if tenantID is empty.
func (a *API) Tenants(ctx context.Context, r *http.Request, tenantID string) (any, error) {
	order := cmp.Or(r.FormValue("sort"), "series")
	limit, err := strconv.Atoi(cmp.Or(r.FormValue("limit"), strconv.Itoa(defaultTenants)))
	switch {
	case err != nil || limit < 1 || limit > maxTenants:
		err = errkind.New(errkind.Invalid, "parameter limit is %q; must be between 1 and %d",
			r.FormValue("limit"), maxTenants)
	case !slices.Contains(usage.Orders(), strings.TrimPrefix(order, "-")):
		err = errkind.New(errkind.Invalid, "parameter sort is %q; must be one of %s",
			order, strings.Join(usage.Orders(), ", "))
	}
	request := usageRequest{Selection: tenant.Selection{Tenant: tenantID}}
	if err == nil {
		request.Lookback, err = parseLookback(r.FormValue("since"))
	}
	if err != nil {
		return nil, err
	}

	c := a.collectUsage(ctx, request)
	found := usage.Find(c.tenants, r.FormValue("find"))
	usage.Sort(found, order)
	return TenantList{
		Total:   usage.Sum(c.tenants),
		Found:   len(found),
		Tenants: found[:min(limit, len(found))],
		Since:   c.since,
		Missing: c.missing,
	}, nil
}

// SliceUsage returns the cluster-wide usage of one slice of the tenants. If an instance does not respond,
// it returns the usage that the other instances report, and an error. The error is usage.ErrSizesMissing
// if the other instances hold all series.
func (a *API) SliceUsage(ctx context.Context, slice int) ([]*usage.Tenant, error) {
	c := a.collectUsage(ctx, usageRequest{Selection: tenant.Selection{Slice: slice}})
	// Some parts of a report, such as the tenants that are being deleted, are not limited to the slice.
	all := slices.DeleteFunc(c.tenants, func(t *usage.Tenant) bool { return tenant.SliceOf(t.Tenant) != slice })
	if c.err == nil && len(c.missing) > 0 {
		return all, usage.ErrSizesMissing
	}
	return all, c.err
}

// ActiveSeriesByLabel counts a tenant's active series in total, and for the largest values of a label.
func (a *API) ActiveSeriesByLabel(ctx context.Context, tenantID, label string) (ingesterapi.Cardinality, error) {
	c := a.collectUsage(ctx, usageRequest{Selection: tenant.Selection{Tenant: tenantID}, Label: label})
	t, counts := c.tenants[0], ingesterapi.LabelCardinality{Name: label}
	for value, n := range t.ByValue {
		counts.Values = append(counts.Values, ingesterapi.Count{Name: value, Value: uint64(n + 0.5)})
	}
	return ingesterapi.Cardinality{Series: t.ActiveSeries, Labels: []ingesterapi.LabelCardinality{counts}}, c.err
}

// collectedUsage is the usage that the reachable instances have reported.
type collectedUsage struct {
	tenants []*usage.Tenant
	since   int64 // see usage.Aggregate
	missing []memberrpc.Unreachable
	err     error // not nil if the counts of series may be too low
}

// collectUsage requests the usage from all instances. A selected tenant is the first entry.
func (a *API) collectUsage(ctx context.Context, request usageRequest) collectedUsage {
	roles := []ring.Role{ring.RoleIngester, ring.RoleDistributor, ring.RoleCompactor, ring.RoleQuerier, ring.RoleRuler}
	responses, missing := tenantUsageMethod.CallAll(ctx, a.proc.Members, request, roles...)
	reports := map[string]usage.Report{}
	for _, response := range responses {
		reports[response.Member] = response.Value
	}

	var snapshot *ring.Ring
	if a.proc.Gossip != nil {
		snapshot = a.proc.Gossip.Ring()
	}
	var named []string
	if request.Tenant != "" {
		named = []string{request.Tenant}
	}
	c := collectedUsage{missing: missing}
	c.tenants, c.since = usage.Aggregate(snapshot, reports, a.proc.Limits, named...)
	if len(missing) > 0 && !usage.CountsAllSeries(snapshot, reports) {
		c.err = errkind.New(errkind.Unavailable, "usage is incomplete, because %s is unreachable: %s",
			missing[0].Member, missing[0].Reason)
	}
	return c
}
