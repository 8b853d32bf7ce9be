package ring

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecipients(t *testing.T) {
	up, down, leaving, left := ingester("a", 0), ingester("b", 0), ingester("c", 0), ingester("c", 1)
	down.Seen, leaving.State, left.State = 0, Leaving, Left
	querier := Member{ID: "querier", Roles: []Role{RoleQuerier}, State: Active}
	stopped := Member{ID: "stopped", Roles: []Role{RoleQuerier}, State: Leaving}

	r := newRing(Config{}, entriesOf([]Member{up, down, leaving, left, querier, stopped}), start)
	require.Equal(t, []Member{up, down, leaving}, r.Recipients(RoleIngester))
	require.Equal(t, []Member{up, down, leaving, querier}, r.Recipients())
}

func TestEntryKeepsUnknownFields(t *testing.T) {
	const data = `{"id":"a","later":1}`
	var e Entry
	require.NoError(t, json.Unmarshal([]byte(data), &e))
	forwarded, err := json.Marshal(e)
	require.NoError(t, err)
	require.JSONEq(t, data, string(forwarded))
}
