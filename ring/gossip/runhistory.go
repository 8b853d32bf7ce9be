package gossip

import (
	"slices"

	"github.com/duramendb/duramen/ring"
)

// maxRuns is the number of runs that a data directory remembers. A restored ingester must reach a
// peer within this many starts to detect the rollback.
const maxRuns = 32

// runHistory lists the latest runs of a data directory, oldest first. Each element is the last
// announcement of its run that the disk has recorded. A Counter of 0 means that only the epoch is
// known. The last element is the current run.
type runHistory []heartbeat

// with returns a copy of the history in which h is the record of its run. If the run already has
// a later record, that record is kept.
func (runs runHistory) with(h heartbeat) runHistory {
	runs = slices.Clone(runs)
	if i := runs.index(h.RunID); i < 0 {
		runs = append(runs, h)
	} else if h.after(runs[i]) {
		runs[i] = h
	}
	return runs[max(0, len(runs)-maxRuns):]
}

// lacks reports whether the ring entry m, which another run of this data directory announced, shows
// state that the disk no longer has. It returns false if m is older than the history.
func (runs runHistory) lacks(m *ring.Member) bool {
	i := runs.index(m.RunID)
	if i < 0 {
		return len(runs) > 0 && m.Epoch >= runs[0].Epoch
	}
	run := runs[i]
	return m.Epoch > run.Epoch || m.Epoch == run.Epoch && run.Counter > 0 && m.SavedCounter > run.Counter
}

func (runs runHistory) index(runID string) int {
	return slices.IndexFunc(runs, func(h heartbeat) bool { return h.RunID == runID })
}
