package process

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCrashRequiresRunningProcess(t *testing.T) {
	p, err := Start(Spec{Binary: "sleep", Args: []string{"infinity"}, Dir: t.TempDir()})
	require.NoError(t, err)
	require.NoError(t, p.Crash())
	require.ErrorContains(t, p.Crash(), "exited before it was killed")
}
