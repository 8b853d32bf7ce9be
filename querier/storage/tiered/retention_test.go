package tiered

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/tenant"
)

func TestRetentionRulesInvalidateOnlyAffectedTimes(t *testing.T) {
	all := resultcache.Times{Maxt: 100 * hour}
	content := func(list tenant.RetentionList, now int64) resultcache.Content {
		rules, err := list.Parse(0)
		require.NoError(t, err)
		q := &Querier{maxt: all.Maxt, tiers: tiers{retentionStart: math.MinInt64}}
		q.tiers.deletions = q.tiers.deletions.WithRetention(rules, now)
		return q.Content()
	}
	const rules = `[{match: a, keep: 10h}, {match: b, keep: 50h}]`
	cached := content(rules, all.Maxt)

	require.Equal(t, []resultcache.Times{{Mint: 50 * hour, Maxt: 51*hour - 1}, {Mint: 90 * hour, Maxt: 91*hour - 1}},
		cached.Changed(content(rules, all.Maxt+hour), all))
	require.Equal(t, []resultcache.Times{{Maxt: 50*hour - 1}},
		cached.Changed(content(`[{match: a, keep: 10h}, {match: c, keep: 50h}]`, all.Maxt), all))
	require.Equal(t, []resultcache.Times{{Maxt: 90*hour - 1}}, cached.Changed(content("", all.Maxt), all))
}
