// Package revision provides earlier versions of the repository to upgrade tests. ReleaseBefore finds a release
// in the Git history, and Extract copies its files.
package revision

import (
	"cmp"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// versionFile is the path of the file that holds the version, relative to the repository root.
const versionFile = "internal/version/VERSION"

// releaseVersion matches the version or the tag of a release, but not of a development build.
var releaseVersion = regexp.MustCompile(`^v?\d+\.\d+\.\d+$`)

// Version returns the version at a Git revision of the repository at root, such as "0.2.0".
func Version(t testing.TB, root, revision string) string {
	t.Helper()
	return output(t, root, "git", "show", revision+":"+versionFile)
}

// ReleaseBefore returns the tag of the newest release in the history of HEAD that is older than the given
// version. If that release has no tag, it returns its last commit.
func ReleaseBefore(t testing.TB, root, limit string) string {
	t.Helper()
	numbers := func(release string) []int {
		n := make([]int, 3)
		_, err := fmt.Sscanf(release, "v%d.%d.%d", &n[0], &n[1], &n[2])
		require.NoError(t, err)
		return n
	}
	// The last commit with a given version is HEAD or the parent of a commit that changes the file.
	changes := output(t, root, "git", "log", "--first-parent", "--diff-filter=M", "--format=%H^", "--", versionFile)
	for _, revision := range append([]string{"HEAD"}, strings.Fields(changes)...) {
		release := "v" + Version(t, root, revision)
		if releaseVersion.MatchString(release) && slices.Compare(numbers(release), numbers("v"+limit)) < 0 {
			return cmp.Or(output(t, root, "git", "tag", "--list", release), revision)
		}
	}
	require.FailNow(t, "the Git history has no earlier release; fetch the full history")
	return ""
}

// Extract copies the files of a Git revision to a temporary directory, and returns that directory.
func Extract(t testing.TB, root, revision string) string {
	t.Helper()
	t.Logf("extracting %s", output(t, root, "git", "log", "-1", "--oneline", revision))
	dir, archive := t.TempDir(), filepath.Join(t.TempDir(), "source.tar")
	output(t, root, "git", "archive", "--output", archive, revision)
	output(t, dir, "tar", "-xf", archive)
	return dir
}

// output runs a command in dir and returns its trimmed output.
func output(t testing.TB, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %s: %s", name, args, out)
	return strings.TrimSpace(string(out))
}
