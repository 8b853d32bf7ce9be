package ring

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
)

func TestLacking(t *testing.T) {
	const feature version.Feature = "new-call"
	upgraded := ingester("a", 0)
	upgraded.Features = []version.Feature{"from-the-future", feature}
	down, leaving, left := ingester("b", 0), ingester("c", 0), ingester("c", 1)
	down.Seen, leaving.State, left.State = 0, Leaving, Left
	querier := Member{ID: "querier", Roles: []Role{RoleQuerier}, State: Active}
	stopped := Member{ID: "stopped", Roles: []Role{RoleQuerier}, State: Leaving}
	entries := entriesOf([]Member{upgraded, down, leaving, left, querier, stopped})

	r := newRing(Config{}, entries, start)
	require.Equal(t, []Member{down, leaving}, r.Lacking(feature, RoleIngester))
	require.Equal(t, []Member{down, leaving, querier}, r.Lacking(feature))
	require.Empty(t, ringOf(3, upgraded, querier).Lacking(feature, RoleIngester))
}

func TestEntryKeepsUnknownFeatures(t *testing.T) {
	const data = `{"id":"a","features":["from-the-future"],"later":1}`
	var e Entry
	require.NoError(t, json.Unmarshal([]byte(data), &e))
	require.Equal(t, []version.Feature{"from-the-future"}, e.Member.Features)
	forwarded, err := json.Marshal(e)
	require.NoError(t, err)
	require.JSONEq(t, data, string(forwarded))
}
