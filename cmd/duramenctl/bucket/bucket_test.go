package bucket

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	objects "github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func invoke(t *testing.T, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	env := cli.Env{Stdout: &out, Stderr: &errs}
	code = cli.Main(t.Context(), Command(), append([]string{"copy"}, args...), env)
	return code, out.String(), errs.String()
}

// addBlock writes a block to the filesystem bucket in dir and adds it to the tenant's manifest.
func addBlock(t *testing.T, dir, tenantID string) ulid.ULID {
	t.Helper()
	bkt, err := objects.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	id := ulid.MustNew(ulid.Now(), ulid.DefaultEntropy())
	m := &block.Meta{BlockMeta: tsdb.BlockMeta{ULID: id, MaxTime: 1, Version: 1}}
	raw, err := m.Marshal()
	require.NoError(t, err)
	for _, name := range []string{block.SegmentName(1), block.IndexName, block.MetaName} {
		data := raw
		if name != block.MetaName {
			data = []byte(name)
		}
		require.NoError(t, bkt.Put(t.Context(), block.Key(tenantID, id, name), bytes.NewReader(data), int64(len(data))))
	}
	owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
	_, err = owner.Add(t.Context(), tenantID, m.ManifestBlock(int64(len(raw))))
	require.NoError(t, err)
	return id
}

func TestCopy(t *testing.T) {
	from, to := t.TempDir(), filepath.Join(t.TempDir(), "new")
	id := addBlock(t, from, "a")
	addBlock(t, from, "b")
	code, out, errs := invoke(t, "-from="+from, "-to="+to, "-dry-run")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Regexp(t,
		`^a: would copy version 1 with 1 blocks: 3 objects, \d+ B; 0 objects, 0 B, already present\nb: would`, out)
	require.NoDirExists(t, to)
	code, out, errs = invoke(t, "-from="+from, "-to="+to, "a")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, out, "a: copied version 1 with 1 blocks: 3 objects")
	require.Contains(t, errs, "copy a: ")
	require.FileExists(t, filepath.Join(to, "a", id.String(), "meta.json"))
	require.NoDirExists(t, filepath.Join(to, "b"))
	for _, verify := range []string{"sent", "all", "sizes"} {
		code, out, errs = invoke(t, "-from="+from, "-to="+to, "-verify="+verify)
		require.Equal(t, cli.ExitOK, code, errs)
		require.Contains(t, out, "a: copied version 1 with 1 blocks: 0 objects, 0 B; 3 objects")
	}
	require.DirExists(t, filepath.Join(to, "b"))

	// A diverged tenant causes exit code 3, and the remaining tenants are still copied.
	addBlock(t, to, "a")
	addBlock(t, from, "b")
	code, out, errs = invoke(t, "-from="+from, "-to="+to)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "copy tenant a: the destination manifest has diverged from the source")
	require.Contains(t, out, "b: copied version 2")
	code, _, _ = invoke(t, "-from="+from, "-to="+to, "-replace-diverged")
	require.Equal(t, cli.ExitOK, code)

	incomplete := addBlock(t, from, "c")
	require.NoError(t, os.Remove(filepath.Join(from, "c", incomplete.String(), "meta.json")))
	code, _, errs = invoke(t, "-from="+from, "-to="+to, "c")
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "block "+incomplete.String()+": block is incomplete in the source")
	code, _, errs = invoke(t, "-from="+from, "-to="+to, "-accept-incomplete", "c")
	require.Equal(t, cli.ExitOK, code, errs)
}

// TestNewIdentity checks that a copy gets the bucket identity of its source unless -new-identity is
// set.
func TestNewIdentity(t *testing.T) {
	from, same, other := t.TempDir(), t.TempDir(), t.TempDir()
	addBlock(t, from, "a")
	source, err := objects.NewFilesystem(from)
	require.NoError(t, err)
	id, err := identity.Create(t.Context(), source, 1, time.Now())
	require.NoError(t, err)
	require.NoError(t, source.PutIfAbsent(t.Context(), layout.GeneratedTokensKey, []byte("hashes")))
	require.NoError(t, source.Close())
	for dir, args := range map[string][]string{same: nil, other: {"-new-identity"}} {
		code, _, errs := invoke(t, append(args, "-from="+from, "-to="+dir)...)
		require.Equal(t, cli.ExitOK, code, errs)
		copied, err := objects.NewFilesystem(dir)
		require.NoError(t, err)
		found, err := identity.Find(t.Context(), copied)
		require.NoError(t, err)
		require.Equal(t, args == nil, found == id)
		require.Equal(t, args == nil, contents(t, copied)[layout.GeneratedTokensKey] == "hashes")
		require.NoError(t, copied.Close())
	}
}

func TestCopyRejectsBucketOfNewerRelease(t *testing.T) {
	current, newer := t.TempDir(), t.TempDir()
	addBlock(t, current, "a")
	addBlock(t, newer, "b")
	b, err := objects.NewFilesystem(newer)
	require.NoError(t, err)
	_, err = identity.Create(t.Context(), b, 1000, time.Now())
	require.NoError(t, err)
	require.NoError(t, b.Close())

	for from, to := range map[string]string{current: newer, newer: current} {
		code, _, errs := invoke(t, "-from="+from, "-to="+to)
		require.Equal(t, cli.ExitFailed, code, errs)
		require.Contains(t, errs, "has format level 1000")
	}
}

// TestCorruptManifestDoesNotBlockOtherTenants checks that the tenants before and after the ones
// with corrupt manifests are copied.
func TestCorruptManifestDoesNotBlockOtherTenants(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	for _, id := range []string{"a", "b", "c", "d"} {
		addBlock(t, from, id)
	}
	for path, text := range map[string]string{from: manifest.Key("b", 1), to: manifest.Key("c", 1)} {
		name := filepath.Join(path, filepath.FromSlash(text))
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o750))
		require.NoError(t, os.WriteFile(name, []byte("broken"), 0o600))
	}
	code, out, errs := invoke(t, "-from="+from, "-to="+to)
	require.Equal(t, cli.ExitCheckFailed, code)
	require.Contains(t, errs, "copy tenant b: source: corrupt manifest: refresh manifest of tenant b: read "+
		manifest.Key("b", 1)+": decode manifest: ")
	require.Contains(t, errs, "copy tenant c: destination: corrupt manifest: refresh manifest of tenant c: read "+
		manifest.Key("c", 1)+": decode manifest: ")
	require.NotContains(t, errs, "run the command again")
	require.Regexp(t, `^a: copied version 1 .*\nd: copied version 1 `, out)

	// A failing bucket causes exit code 1, and the problems found earlier are still reported.
	addBlock(t, from, "e")
	require.NoError(t, os.WriteFile(filepath.Join(to, "e"), nil, 0o600))
	code, _, errs = invoke(t, "-from="+from, "-to="+to)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "copy tenant b: source: corrupt manifest")
	require.Regexp(t, `copy tenant e: .* \(run the command again to resume\)`, errs)
}

func TestNothingToCopy(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	code, out, errs := invoke(t, "-from="+from, "-to="+to)
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs,
		from+" does not look like a bucket: no tenant in it has a manifest (block list); for a data directory, use its")
	require.Empty(t, out)

	data := t.TempDir() // the parent directory of the bucket
	addBlock(t, filepath.Join(data, "bucket"), "a")
	code, _, errs = invoke(t, "-from="+data, "-to="+to, "-dry-run")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, data+" does not look like a bucket")
	code, _, errs = invoke(t, "-from="+data, "-to="+to, "a")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "tenant a has no manifest in filesystem "+data)

	// A misspelled tenant does not prevent the remaining tenants from being copied.
	addBlock(t, from, "b")
	code, out, errs = invoke(t, "-from="+from, "-to="+to, "nosuch", "b")
	require.Equal(t, cli.ExitFailed, code)
	require.Contains(t, errs, "tenant nosuch has no manifest in filesystem "+from)
	require.NotContains(t, errs, "run the command again")
	require.Contains(t, out, "b: copied version 1")

	addBlock(t, from, "a")
	require.NoError(t, os.RemoveAll(filepath.Join(from, "a", "duramen")))
	for _, named := range [][]string{nil, {"a", "b"}} {
		code, out, errs = invoke(t, append([]string{"-from=" + from, "-to=" + to}, named...)...)
		require.Equal(t, cli.ExitCheckFailed, code)
		require.Contains(t, errs, "tenant a has 1 blocks but no manifest in filesystem "+from)
		require.Contains(t, out, "b: copied version 1")
	}
}

func TestUsageErrors(t *testing.T) {
	dir := t.TempDir()
	for code, lines := range map[int][][]string{
		cli.ExitUsage: {
			{},
			{"-from=" + dir},
			{"-from=" + dir, "-to=" + dir},
			{"-from=" + dir, "-to=" + dir + "/."},
			{"-from=" + dir, "-to=x", "-verify=perhaps"},
			{"-from=" + dir, "-to=x", "-parallel=0"},
			{"-from=" + dir, "-to=gs://x?endpoint=http://127.0.0.1:1"},
			{"-from=" + dir, "-to=x", "../a"},
			{"-from=" + dir, "-to=s3://x/?endpoint=127.0.0.1:1&secret_access_key=hunter2"},
		},
		cli.ExitFailed: {{"-from=" + dir + "/missing", "-to=" + t.TempDir()}},
	} {
		for _, args := range lines {
			got, _, errs := invoke(t, args...)
			require.Equal(t, code, got, "%q: %s", args, errs)
			require.NotContains(t, errs, "hunter2")
		}
	}
}

func TestNestedBucketsAreRejected(t *testing.T) {
	dir, linkDir := t.TempDir(), t.TempDir()
	link := filepath.Join(linkDir, "link")
	require.NoError(t, os.Symlink(dir, link))
	addBlock(t, dir, "a")
	inside := filepath.Join(dir, "backup", "new")
	for _, outer := range []string{dir, dir + "/.", link, "file://" + dir} {
		for _, inner := range []string{inside, filepath.Join(link, "backup", "new"), "file://" + inside} {
			code, _, errs := invoke(t, "-from="+outer, "-to="+inner)
			require.Equal(t, cli.ExitUsage, code, "%s %s", outer, inner)
			require.Contains(t, errs, "-to must not be inside -from")
			code, _, errs = invoke(t, "-from="+inner, "-to="+outer)
			require.Equal(t, cli.ExitUsage, code, "%s %s", outer, inner)
			require.Contains(t, errs, "-from must not be inside -to")
		}
		code, _, errs := invoke(t, "-from="+outer, "-to="+link+"/../"+filepath.Base(dir))
		require.Equal(t, cli.ExitUsage, code)
		require.Contains(t, errs, "refer to the same bucket")
	}
	require.NoDirExists(t, inside)
	code, _, errs := invoke(t, "-from="+dir, "-to="+dir+"-copy") // The paths share only a name prefix.
	require.Equal(t, cli.ExitOK, code, errs)
}
