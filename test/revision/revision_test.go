package revision

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReleaseBefore(t *testing.T) {
	dir := t.TempDir()
	git := func(args ...string) string {
		author := []string{"-c", "user.name=test", "-c", "user.email=test@example.com"}
		return output(t, dir, "git", append(author, args...)...)
	}
	commit := func(version string) string {
		output(t, dir, "sh", "-c", `mkdir -p "$(dirname "$1")" && echo "$2" >"$1"`, "sh", versionFile, version)
		git("add", ".")
		git("commit", "--allow-empty", "--no-gpg-sign", "-m", version)
		return git("rev-parse", "HEAD")
	}
	previous := func(limit string) string { return git("rev-parse", ReleaseBefore(t, dir, limit)) }

	git("init")
	first, last := commit("0.1.0"), commit("0.1.0")
	require.Equal(t, last, previous("0.2.0"))
	commit("0.2.0-dev")
	commit("0.2.0-rc.1")
	git("tag", "v0.2.0-rc.1")
	require.Equal(t, last, previous("0.2.0"))
	git("tag", "v0.1.0", first)
	require.Equal(t, first, previous("0.2.0"))
	release := commit("0.2.0")
	require.Equal(t, first, previous("0.2.0"), "a release must not be compared with itself")
	require.Equal(t, release, previous("0.3.0-dev"))
}
