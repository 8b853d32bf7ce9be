package tenant

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func TestFromContextReturnsOnlyOneWholeTenant(t *testing.T) {
	only := []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "team", "x")}
	for kind, scope := range map[errkind.Kind]Scope{
		errkind.Invalid:   {Tenants: []string{"a", "b"}},
		errkind.Forbidden: {Tenants: []string{"a"}, Only: only},
	} {
		ctx := WithScope(WithID(t.Context(), "outer"), scope)
		id, err := FromContext(ctx)
		require.Empty(t, id)
		require.Equal(t, kind, errkind.Of(err))
		require.NotErrorIs(t, err, ErrMissingID, "some handlers treat a missing tenant as all tenants")

		got, err := ScopeFromContext(ctx)
		require.NoError(t, err)
		require.Equal(t, scope, got)
	}
}

func TestSmallestLimitIgnoresZero(t *testing.T) {
	limits := map[string]int{"b": 7, "c": 5, "e": 9}
	scope := Scope{Tenants: []string{"a", "b", "c", "d", "e"}}
	limit, id := scope.SmallestLimit(func(id string) int { return limits[id] })
	require.Equal(t, 5, limit)
	require.Equal(t, "c", id)
}

func TestRuleSourceTenantsAcceptsBothSyntaxes(t *testing.T) {
	for _, setting := range []NameList{"b, team-*", `["b", "team-*"]`} {
		l := StaticLimits(Values{RuleSourceTenants: setting, MaxTenantsPerQuery: 3})
		require.NoError(t, CheckRuleSources(l, "a", []string{"a", "b", "team-x"}))
		require.Equal(t, errkind.Forbidden, errkind.Of(CheckRuleSources(l, "a", []string{"b", "c"})))
		require.ErrorContains(t, CheckRuleSources(l, "a", []string{"a", "b", "team-x", "team-y"}),
			"max_tenants_per_query")
	}
}
