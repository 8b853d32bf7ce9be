package layout

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
)

// This test finds key prefixes in the source code. In addition, the tests of cmd/duramen/app check the bucket of
// each node that they start.
func TestEveryKeyInTheSourceHasAKind(t *testing.T) {
	literal := regexp.MustCompile(`"(?:%s)?/?(~?duramen/[a-z_-]+/|~duramen/[a-z._-]+|__[a-z]+__/)`)
	found := 0
	require.NoError(t, filepath.WalkDir("../..", func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.IsDir() && slices.Contains([]string{"test", "node_modules", ".git"}, e.Name()) {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, match := range literal.FindAllSubmatch(source, -1) {
			key := string(match[1])
			found++
			require.True(t, slices.ContainsFunc([]string{key, key + "a", key + "a/x", "a/" + key + "x"}, Known),
				"%s uses the key %s, which Kinds does not list", path, key)
		}
		return err
	}))
	require.Greater(t, found, 20)
}

func TestUnknownKeys(t *testing.T) {
	for _, key := range []string{"a", "a/new", "a/new/x", "a/duramen/new/x", "~duramen/new/a", "~duramen/clock/x"} {
		require.False(t, Known(key), key)
	}
}

func TestPurgeExternalAffectsOneTenant(t *testing.T) {
	bkt := bucket.NewInMemory()
	kept := []string{"~duramen/clock", "~duramen/metadata/ab/x", "~duramen/pushgateway/ab", "~duramen/rules/a/1"}
	for _, key := range append([]string{"~duramen/metadata/a/x", "~duramen/pushgateway/a"}, kept...) {
		buckettest.Put(t, bkt, key, "")
	}
	require.NoError(t, PurgeExternal(t.Context(), bkt, "a"))
	require.Equal(t, kept, buckettest.Keys(t, bkt, "", true))
}
