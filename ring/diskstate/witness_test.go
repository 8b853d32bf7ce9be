package diskstate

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
		want       Tally
	}{
		"confirmed":           {"x", map[string]string{"b": "x", BucketWitness: "x"}, Tally{3, 2, 2}},
		"other run":           {"x", map[string]string{"b": "y", BucketWitness: "x"}, Tally{3, 2, 1}},
		"no clean stop":       {"", map[string]string{"b": "", BucketWitness: ""}, Tally{3, 2, 0}},
		"no witnesses":        {"x", map[string]string{"a": "x", "abandoned": "x", "newer": "x"}, Tally{3, 0, 0}},
		"retired":             {"x", map[string]string{"b": "x", "retired": "x"}, Tally{3, 1, 1}},
		"retired with bucket": {"x", map[string]string{"retired": "x", BucketWitness: "x"}, Tally{3, 2, 2}},
	} {
		responses := NewTestimony("run")
		responses.StoppedRun = c.stoppedRun
		for id, run := range c.replaced {
			responses.Add(id, run, true)
		}
		require.Equal(t, c.want, responses.Count(rec, "a"), name)
	}
}

func TestTestimonyKeepsConfirmationAfterLostResponse(t *testing.T) {
	s := State{Run: "stopped", Phase: Stopped}
	responses := s.BeginRun("run", "nonce")
	responses.Add(BucketWitness, "stopped", false)
	require.Equal(t, Tally{Total: 1}, responses.Count(&record.Record{}, "a"))
	responses.Add(BucketWitness, "run", true)
	require.Equal(t, Tally{1, 1, 1}, responses.Count(&record.Record{}, "a"))
}

func TestStartWaitsOnlyForResponsesThatCanProveIt(t *testing.T) {
	for name, c := range map[string]struct {
		stoppedRun           string
		tally                Tally
		atOnce, afterTimeout bool
	}{
		"proven":        {"x", Tally{3, 2, 2}, true, true},
		"provable":      {"x", Tally{3, 2, 1}, false, true},
		"refuted":       {"x", Tally{3, 2, 0}, true, true},
		"no clean stop": {"", Tally{5, 3, 0}, true, true},
		"no majority":   {"x", Tally{3, 1, 1}, false, false},
	} {
		responses := Testimony{StoppedRun: c.stoppedRun}
		require.Equal(t, c.atOnce, responses.Suffices(c.tally, false), name)
		require.Equal(t, c.afterTimeout, responses.Suffices(c.tally, true), name)
	}
}
