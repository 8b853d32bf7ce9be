package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
)

// checkSettings validates command-line arguments and environment variables by running `duramen
// -config.check`.
func checkSettings(t *testing.T, args, environment []string) {
	t.Helper()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), binary, append(args, "-config.check")...)
	cmd.Env, cmd.Dir = environment, t.TempDir()
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%v %v\n%s", args, environment, out)
}

// lookPathOrSkip returns the path of the named program, or skips the test if the program is not
// installed.
func lookPathOrSkip(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not installed", name)
	}
	return path
}

func TestSystemdUnit(t *testing.T) {
	for _, config := range []string{"deploy/systemd/duramen.yaml", "tools/release/package/duramen.yaml"} {
		checkSettings(t, []string{"-config.file=" + repoPath(t, config), "-data-dir=" + t.TempDir()},
			[]string{"DURAMEN_MEMBERLIST_ENCRYPTION_KEYS=" + strings.Repeat("A", 32)})
	}
	cmd := exec.CommandContext(t.Context(), lookPathOrSkip(t, "systemd-analyze"), "security", "--offline=true",
		"--threshold=25", repoPath(t, "deploy/systemd/duramen.service"))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// systemd deletes the private /tmp and, by default, the runtime directory at each restart.
func TestSystemdUnitKeepsMarker(t *testing.T) {
	unit, err := os.ReadFile(repoPath(t, "deploy/systemd/duramen.service"))
	require.NoError(t, err)
	require.Subset(t, strings.Split(string(unit), "\n"), []string{
		"Environment=DURAMEN_RING_MARKER_DIR=/run/duramen", "RuntimeDirectory=duramen", "RuntimeDirectoryPreserve=yes",
	})
}

// repoPath returns the absolute path of a file that is named relative to the repository root.
func repoPath(t *testing.T, name string) string {
	t.Helper()
	path, err := filepath.Abs(filepath.Join(repoRoot, name))
	require.NoError(t, err)
	return path
}
