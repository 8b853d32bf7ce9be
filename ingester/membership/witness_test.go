package membership

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

func TestTestimonyCount(t *testing.T) {
	rec := &record.Record{Disks: []record.Disk{
		{StorageID: "a", Zone: "a"},
		{StorageID: "abandoned", Zone: "b", Abandoned: 1},
		{StorageID: "b", Zone: "b"},
		{StorageID: "retired", Zone: "c", Retired: 1},
		{StorageID: "newer", Zone: "c"},
	}}
	for name, c := range map[string]struct {
		stoppedRun string
		replaced   map[string]string
		want       tally
	}{
		"confirmed":           {"x", map[string]string{"b": "x", bucketWitness: "x"}, tally{3, 2, 2}},
		"other run":           {"x", map[string]string{"b": "y", bucketWitness: "x"}, tally{3, 2, 1}},
		"no clean stop":       {"", map[string]string{"b": "", bucketWitness: ""}, tally{3, 2, 0}},
		"no witnesses":        {"x", map[string]string{"a": "x", "abandoned": "x", "newer": "x"}, tally{3, 0, 0}},
		"retired":             {"x", map[string]string{"b": "x", "retired": "x"}, tally{3, 1, 1}},
		"retired with bucket": {"x", map[string]string{"retired": "x", bucketWitness: "x"}, tally{3, 2, 2}},
	} {
		responses := newTestimony("run", c.stoppedRun)
		for id, run := range c.replaced {
			responses.stored[id], responses.replaced[id] = true, run
		}
		require.Equal(t, c.want, responses.count(rec, "a"), name)
	}
}

func TestWitnessIgnoresDelayedRequest(t *testing.T) {
	m := &Membership{disk: activeDisk(t)}
	swap := func(expected, run string) string {
		response, err := m.serveWitness(t.Context(), witnessRequest{
			Witness: m.disk.dir.StorageID(), Disk: "peer", Expected: &expected, Run: run,
		})
		require.NoError(t, err)
		require.Equal(t, m.disk.Record(), response.Record)
		return response.Run
	}
	require.Equal(t, "second", swap("first", "second"))
	require.Equal(t, "second", swap("first", "delayed"))

	require.NoError(t, m.disk.ReportLoss("test"))
	unknown := swap("second", "delayed")
	require.NotContains(t, []string{"second", "delayed"}, unknown)
	require.Equal(t, "third", swap(unknown, "third"))
	require.NoError(t, m.disk.ReportLoss("test"))
	require.NotEqual(t, "delayed", swap(unknown, "delayed"))

	_, err := m.serveWitness(t.Context(), witnessRequest{Witness: "replaced"})
	require.ErrorContains(t, err, "another disk")
}
