package tenant

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/errkind"
)

// Separator joins the tenant IDs of a read request, as in "a|b". A valid ID cannot contain it.
const Separator = "|"

// Label is the name of the label that identifies the tenant of a series in a read of several
// tenants. Cortex and Mimir use the same name.
const Label = "__tenant_id__"

// Scope describes the series that a read request may return. A Scope must not be modified.
type Scope struct {
	// Tenants holds one or more valid tenant IDs, sorted and without duplicates.
	Tenants []string
	// Only holds the matchers that the stored labels of each series must satisfy. If it is empty, the
	// request may read all series of the tenants.
	Only []*labels.Matcher
	// Payer is the tenant that the read is queued under and charged to, if it is not one of Tenants.
	Payer string
}

// UsagePrefix starts the names of the series that describe the tenants in the tenant System.
const UsagePrefix = "duramen_usage_"

// UsageScope returns the scope of a tenant's own usage series.
func UsageScope(id string) Scope {
	return Scope{Tenants: []string{System}, Payer: id, Only: []*labels.Matcher{
		labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, UsagePrefix+".+"),
		labels.MustNewMatcher(labels.MatchEqual, "tenant", id),
	}}
}

// Several reports whether the scope has more than one tenant.
func (s Scope) Several() bool { return len(s.Tenants) > 1 }

// Restricted reports whether the scope hides some series of its tenants.
func (s Scope) Restricted() bool { return len(s.Only) > 0 }

// Whole reports whether the scope consists of all series of a single tenant.
func (s Scope) Whole() bool { return !s.Several() && !s.Restricted() }

// First returns the first tenant, or "" for the zero Scope.
func (s Scope) First() string {
	if len(s.Tenants) == 0 {
		return ""
	}
	return s.Tenants[0]
}

// Name returns the payer, or else the tenant IDs, joined by Separator, for logs and error messages.
func (s Scope) Name() string { return cmp.Or(s.Payer, strings.Join(s.Tenants, Separator)) }

// LimitedBy returns the tenants whose query limits apply. The result must not be modified.
func (s Scope) LimitedBy() []string {
	if s.Payer == "" {
		return s.Tenants
	}
	return append([]string{s.Payer}, s.Tenants...)
}

// SmallestLimit returns the strictest value that a limit has for LimitedBy, and a tenant with
// that value. The value 0 means no limit.
func (s Scope) SmallestLimit(limitOf func(tenantID string) int) (limit int, tenantID string) {
	for _, id := range s.LimitedBy() {
		if n := limitOf(id); limit == 0 || n > 0 && n < limit {
			limit, tenantID = n, id
		}
	}
	return limit, tenantID
}

// Support lists the kinds of Scope that a handler implements in addition to one whole tenant. The
// zero value supports neither, so a new handler is safe by default.
type Support struct {
	// Several is true if the handler reads all tenants of the scope.
	Several bool
	// Restricted is true if the handler reveals nothing about the series that Scope.Only hides.
	Restricted bool
}

// AnyScope is the Support of a handler that implements every Scope.
func AnyScope() Support { return Support{Several: true, Restricted: true} }

// Check returns an errkind.Forbidden error for an unsupported restriction, and an errkind.Invalid
// error for an unsupported list of tenants.
func (s Support) Check(scope Scope) error {
	switch {
	case scope.Restricted() && !s.Restricted:
		return errkind.New(errkind.Forbidden, `the credential is restricted to some series (setting "only"), and `+
			"this endpoint cannot filter by series")
	case scope.Several() && !s.Several:
		return errkind.New(errkind.Invalid, "this endpoint does not support several tenants; set the header %s to "+
			"one tenant ID", HeaderName)
	default:
		return nil
	}
}

// SplitIDs parses one tenant ID, or several IDs that are joined by Separator. The result is sorted
// and has no duplicates.
func SplitIDs(text string) ([]string, error) {
	ids := strings.Split(text, Separator)
	for _, id := range ids {
		if id == "" && len(ids) > 1 {
			return nil, errkind.New(errkind.Invalid, "list of tenants %.400q has an empty tenant ID", text)
		}
		if err := ValidateID(id); err != nil {
			return nil, err
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// WithScope returns a context that carries the scope. It replaces any tenant or scope in ctx. Unless
// the scope is one whole tenant, FromContext returns an error for the new context.
func WithScope(ctx context.Context, scope Scope) context.Context {
	if scope.Whole() {
		return WithID(ctx, scope.First())
	}
	return context.WithValue(ctx, contextKey{}, scope)
}

// ScopeFromContext returns the scope that WithScope or WithID has stored in ctx. If there is none,
// it returns an errkind.Unauthenticated error that wraps ErrMissingID.
func ScopeFromContext(ctx context.Context) (Scope, error) {
	if scope, ok := ctx.Value(contextKey{}).(Scope); ok {
		return scope, nil
	}
	id, err := FromContext(ctx)
	if err != nil {
		return Scope{}, err
	}
	return Scope{Tenants: []string{id}}, nil
}
