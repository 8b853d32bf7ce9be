package diskstate

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

func writableState() *State {
	s := &State{StorageID: "a", Generation: 2, Introduced: 2, Run: "run", Phase: Running}
	s.SetRecord(&record.Record{Epoch: 5, Phase: record.Open, Disks: []record.Disk{{StorageID: "a", Joined: 2}}})
	return s
}

func TestNext(t *testing.T) {
	leaving := Process{Leaving: true}
	for name, c := range map[string]struct {
		change  func(*State)
		process Process
		want    Step
	}{
		"writable":            {func(*State) {}, Process{}, Done},
		"new":                 {func(s *State) { s.SetRecord(nil) }, Process{Joining: true}, Join},
		"released":            {func(s *State) { s.SetRecord(nil) }, leaving, Done},
		"just joined":         {func(s *State) { s.Phase = Starting }, Process{Joining: true}, BeginFirstRun},
		"diverged":            {func(s *State) { s.Diverged = true }, Process{}, EndDivergence},
		"misplaced":           {func(*State) {}, Process{Misplaced: true}, RejectPosition},
		"migrating":           {func(s *State) { s.Record.Phase = record.Migrating }, Process{}, AwaitOpenRecord},
		"abandoned":           {func(s *State) { s.Self.Abandoned, s.Phase = 4, Stopped }, Process{}, AwaitRelease},
		"retired and stopped": {func(s *State) { s.Self.Retired, s.Phase = 4, Stopped }, Process{}, ProveStart},
		"retired":             {func(s *State) { s.Self.Retired = 4 }, Process{}, AwaitRelease},
		"retired and leaving": {func(s *State) { s.Self.Retired = 4 }, leaving, Done},
		"loss":                {func(s *State) { s.ReportLoss("test", "nonce") }, Process{}, RecordUnprovenStart},
		"other generation":    {func(s *State) { s.Self.Started = 4 }, Process{}, RecordUnprovenStart},
		"not introduced":      {func(s *State) { s.Introduced = 0 }, Process{}, Introduce},
	} {
		s := writableState()
		c.change(s)
		require.Equal(t, c.want, s.Next(c.process), name)
	}
}

func TestLossDuringUnprovenStartNeedsAnotherFence(t *testing.T) {
	s := writableState()
	recordStart := func(meanwhile func()) {
		before, next := *s, s.Record.Next()
		next.MarkUnproven(next.Find("a"), true, 1)
		meanwhile()
		s.AdoptUnprovenStart(next, &before, "nonce")
	}
	s.ReportLoss("first", "nonce")
	recordStart(func() { s.ReportLoss("second", "nonce") })
	require.Equal(t, RecordUnprovenStart, s.Next(Process{}))
	recordStart(func() {})
	require.Equal(t, Done, s.Next(Process{}))
}
