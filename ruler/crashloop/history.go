package crashloop

import "slices"

const (
	// isolateAfter is the number of crashes after which the rules of a tenant run in isolation.
	isolateAfter = 2
	// skipAfter is the number of crashes during one rule after which its group is skipped.
	skipAfter = 3
	// skipTenantAfter is the number of crashes in isolation after which all groups of a tenant are
	// skipped. Otherwise, each of thousands of groups could cause skipAfter crashes.
	skipTenantAfter = 5
	// maxSkipped limits the skipped groups that are remembered for a tenant. The list includes groups
	// that have since been edited or deleted.
	maxSkipped = 100
)

// Loading is the value of Work.Rule while the ruler loads a group.
const Loading = -1

// Work identifies one evaluation of a rule, or the loading of a rule group.
type Work struct {
	Tenant string `json:"tenant"`
	// Group is a hash of the group's name and definition, so an edited group has no history.
	Group uint64 `json:"group"`
	// Rule is the index of the rule in its group, or Loading.
	Rule int `json:"rule"`
	// EvalTime is the evaluation time in milliseconds since the Unix epoch.
	EvalTime int64 `json:"eval_time"`
	// Isolated is true if no other isolated work runs at the same time. Detector.Admit sets it.
	Isolated bool `json:"isolated"`
}

// suspect is a rule that was running during a crash, and has not completed that evaluation since.
type suspect struct {
	Work

	Crashes         int `json:"crashes"`
	IsolatedCrashes int `json:"isolated_crashes,omitempty"`
}

// history holds the crashes during the work of one tenant.
type history struct {
	Suspects []suspect `json:"suspects,omitempty"`
	// Crashes counts the crashes since Suspects was last empty.
	Crashes         int      `json:"crashes,omitempty"`
	IsolatedCrashes int      `json:"isolated_crashes,omitempty"`
	Skipped         []uint64 `json:"skipped,omitempty"` // values of Work.Group
}

func (h *history) isolated() bool { return h.Crashes >= isolateAfter }

func (h *history) skipsAll() bool { return h.IsolatedCrashes >= skipTenantAfter }

// recordCrash records one crash, and the tenant's work that was running at that time.
func (h *history) recordCrash(running []Work) {
	h.Crashes++
	for _, w := range running {
		i := slices.IndexFunc(h.Suspects, func(s suspect) bool { return s.Group == w.Group && s.Rule == w.Rule })
		if i < 0 {
			i = len(h.Suspects)
			h.Suspects = append(h.Suspects, suspect{Work: w})
		}
		s := &h.Suspects[i]
		s.Crashes++
		s.EvalTime = max(s.EvalTime, w.EvalTime)

		skip := s.Crashes >= skipAfter && w.Isolated
		if w.Isolated {
			h.IsolatedCrashes++
			s.IsolatedCrashes++
		}
		if skip {
			h.Skipped = append(h.Skipped[max(0, len(h.Skipped)-maxSkipped+1):], w.Group)
			h.removeSuspects(func(s suspect) bool { return s.Group == w.Group })
		}
	}
}

// recordCompletion records that w has completed, and reports whether that has changed the history.
func (h *history) recordCompletion(w Work) bool {
	// A restarted ruler repeats earlier evaluations. They may precede the samples that cause the crash.
	cleared := func(s suspect) bool { return s.Group == w.Group && s.Rule == w.Rule && w.EvalTime >= s.EvalTime }
	if i := slices.IndexFunc(h.Suspects, cleared); i >= 0 {
		h.IsolatedCrashes -= h.Suspects[i].IsolatedCrashes // These crashes had another cause.
	}
	return h.removeSuspects(cleared)
}

func (h *history) removeSuspects(match func(suspect) bool) (changed bool) {
	before := len(h.Suspects)
	if h.Suspects = slices.DeleteFunc(h.Suspects, match); len(h.Suspects) == 0 {
		h.Crashes = 0
	}
	return len(h.Suspects) < before
}
