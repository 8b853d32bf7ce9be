package ring

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

func TestEntryRoundTrip(t *testing.T) {
	m := ingester("a", 3)
	m.Roles = []Role{RoleIngester, RoleQuerier}
	m.HTTPAddress, m.State, m.Fresh, m.Version = "h:1", Leaving, true, "v1"
	m.Report = record.Report{Stored: 7, Active: true, Uploaded: 6, UploadedProven: 5, Floor: 4}
	data, err := json.Marshal(MemberEntry(m))
	require.NoError(t, err)
	require.Contains(t, string(data), `"state":"LEAVING"`)
	require.NotContains(t, string(data), "seen", "Seen is local and must not be gossiped")
	var back Entry
	require.NoError(t, json.Unmarshal(data, &back))
	m.Seen = 0
	require.Equal(t, m, back.Member)
}

// TestEntryPreservesUnknownFields checks that fields and states of a newer version are accepted and
// forwarded unchanged.
func TestEntryPreservesUnknownFields(t *testing.T) {
	const newer = `{"id":"a","roles":["ingester","dreamer"],"ordinal":2,"state":"HIBERNATING","epoch":4,"dreams":{"of":[1,2]}}`
	var e Entry
	require.NoError(t, json.Unmarshal([]byte(strings.ReplaceAll(newer, ",", ", ")), &e))
	require.Equal(t, Unknown, e.Member.State)
	require.True(t, e.Member.HoldsData())
	require.False(t, e.Member.Writable())
	table := NewTable()
	Merge(table, start, e)
	data, err := json.Marshal(table.Entries())
	require.NoError(t, err)
	require.JSONEq(t, "["+newer+"]", string(data))
}

func TestUnmarshalRejectsInvalidEntry(t *testing.T) {
	for name, data := range map[string]string{
		"missing ID":        `{"epoch":1}`,
		"control character": `{"id":"a\nb"}`,
		"long name":         `{"id":"` + strings.Repeat("a", 256) + `"}`,
		"ordinal":           `{"id":"a","ordinal":70000}`,
		"negative ordinal":  `{"id":"a","ordinal":-2}`,
		"epoch":             `{"id":"a","epoch":18446744073709551615}`,
		"no JSON":           `{"id":`,
		"size":              `{"id":"a","more":"` + strings.Repeat("a", maxEntryBytes) + `"}`,
	} {
		var e Entry
		require.Error(t, json.Unmarshal([]byte(data), &e), name)
	}
	var e Entry
	require.NoError(t, json.Unmarshal([]byte(`{"id":"a"}`), &e))
	require.Equal(t, NoOrdinal, e.Member.Ordinal, "a missing ordinal must decode as NoOrdinal")
}

// FuzzEntry checks that any input either fails to decode or yields an entry that round-trips,
// merges and builds a ring.
func FuzzEntry(f *testing.F) {
	f.Add([]byte(`{"id":"a","roles":["ingester"],"zone":"z","ordinal":0,"state":"ACTIVE","epoch":1,"counter":2}`))
	f.Add([]byte(`{"id":"a","forgotten":{"epoch":1,"at":2}}`))
	f.Add([]byte(`{"id":"<a>","state":"","roles":["ingester"],"ordinal":9,"new":"<>&"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		var e, again Entry
		if json.Unmarshal(data, &e) != nil {
			return
		}
		out, err := json.Marshal(e)
		require.NoError(t, err)
		if len(out) > maxEntryBytes {
			return // Escaping by json.Marshal made the entry exceed the limit.
		}
		require.NoError(t, json.Unmarshal(out, &again))
		require.Equal(t, e.Member, again.Member)
		table := NewTable()
		Merge(table, start, e, again)
		require.Equal(t, 1, table.Len())
		r := newRing(Config{ReplicationFactor: 1}, table.Entries(), start)
		if replicas := r.Placement("t", 1).Replicas(7); replicas.Err == nil {
			require.Equal(t, []int32{0}, replicas.Members)
		}
		r.ReadZones()
		r.Waits()
	})
}
