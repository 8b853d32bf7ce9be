package ruler

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGroupsKeepRunningWhileDefinitionsAreUnreadable(t *testing.T) {
	scenario := func(unreadable bool) func(*testEnv) {
		return func(w *testEnv) {
			w.define(ledgerGroups(w, 0)...)
			w.startMember("a", w.dir())
			w.sleep(pollInterval / 2)
			w.mu.Lock()
			w.rulesUnreadable = unreadable
			w.mu.Unlock()
			w.sleep(4 * pollInterval)
		}
	}
	want := runScenario(t, scenario(false))
	require.NotEmpty(t, want)
	require.Empty(t, differences(want, runScenario(t, scenario(true))))
}
