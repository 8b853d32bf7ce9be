package backend

import (
	"bytes"
	"flag"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
)

func defaults() Config {
	var cfg Config
	cfg.RegisterFlags(flag.NewFlagSet("test", flag.PanicOnError))
	return cfg
}

func open(t *testing.T, cfg Config, dir string, log *bytes.Buffer) *Store {
	t.Helper()
	s, err := New(cfg, dir, nil, slog.New(slog.NewTextHandler(log, nil)), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func TestValidateRejectsSettingsOfUnselectedBackend(t *testing.T) {
	cfg := defaults()
	cfg.S3.Lookup, cfg.S3.SSE = "x", "y"
	require.ErrorContains(t, cfg.Validate(), `s3.lookup is set, but bucket.backend is "filesystem"`)

	cfg.Backend, cfg.Filesystem.Directory, cfg.Azure.AccountKey = S3, "blocks", "hidden"
	require.NotContains(t, cfg.Validate().Error(), "hidden")
	err := cfg.Validate()
	for _, want := range []string{
		"s3.bucket_name is empty", "s3.endpoint is empty", `s3.lookup is "x"`, `s3.sse is "y"`,
		"filesystem.directory is set", "azure.account_key is set",
	} {
		require.ErrorContains(t, err, want)
	}
	_, err = New(cfg, t.TempDir(), nil, slog.New(slog.DiscardHandler), nil)
	require.ErrorContains(t, err, "s3.bucket_name is empty")

	cfg.Backend = "swift"
	require.EqualError(t, cfg.Validate(), `backend is "swift"; must be "filesystem", "s3", "gcs" or "azure"`)
}

func TestFilesystem(t *testing.T) {
	var log bytes.Buffer
	cfg, dir, other := defaults(), filepath.Join(t.TempDir(), "default"), filepath.Join(t.TempDir(), "other")
	s := open(t, cfg, dir, &log)
	require.NoError(t, s.PutIfAbsent(t.Context(), "t/key", []byte("value")))
	require.ErrorIs(t, s.PutIfAbsent(t.Context(), "t/key", nil), bucket.ErrExists)
	require.FileExists(t, filepath.Join(dir, "t", "key"))
	require.Empty(t, log.String())

	cfg.Filesystem.Directory = other
	moved := open(t, cfg, dir, &log)
	require.Empty(t, buckettest.Keys(t, moved, "", true))

	require.NoError(t, s.Check())
	require.NoError(t, os.RemoveAll(dir))
	require.Error(t, s.Check())
}

// TestRootTenantUsesThanosLayout checks that the root tenant's blocks are stored at the root of the
// bucket.
func TestRootTenantUsesThanosLayout(t *testing.T) {
	var log bytes.Buffer
	cfg, dir := defaults(), t.TempDir()
	cfg.RootTenant = "acme"
	s := open(t, cfg, dir, &log)
	buckettest.Put(t, s, "acme/01JB2X0000000000000000000A/index", "x")
	require.FileExists(t, filepath.Join(dir, "01JB2X0000000000000000000A", "index"))
	require.Equal(t, []string{"acme/"}, buckettest.Keys(t, s, "", false))
	require.NoError(t, s.PutIfAbsent(t.Context(), "acme/duramen/manifest/1", nil))
	require.FileExists(t, filepath.Join(dir, "acme", "duramen", "manifest", "1"))

	for tenant, want := range map[string]string{
		"a/b":                        "root_tenant: tenant ID",
		"01JB2X0000000000000000000A": "root_tenant 01JB2X0000000000000000000A is a ULID",
	} {
		cfg.RootTenant = tenant
		require.ErrorContains(t, cfg.Validate(), want)
	}
}

// TestUnreachableS3Server checks that New succeeds without contacting the server, and that a failed
// operation reports the endpoint.
func TestUnreachableS3Server(t *testing.T) {
	var log bytes.Buffer
	cfg := defaults()
	cfg.Backend, cfg.S3.BucketName, cfg.S3.Endpoint, cfg.S3.Insecure = S3, "metrics", "127.0.0.1:1", true
	cfg.S3.Region, cfg.S3.AccessKeyID, cfg.S3.SecretAccessKey = "x", "somebody", "something"
	s := open(t, cfg, t.TempDir(), &log)
	require.Equal(t, "S3 bucket metrics at http://127.0.0.1:1", s.Name())
	require.NoError(t, s.Check())
	require.ErrorContains(t, s.Probe(t.Context()), "probe S3 bucket metrics at http://127.0.0.1:1")
	require.Empty(t, log.String())
}

func TestPrefix(t *testing.T) {
	var log bytes.Buffer
	cfg, dir := defaults(), t.TempDir()
	whole := open(t, cfg, dir, &log)
	buckettest.Put(t, whole, "other/object", "x")
	buckettest.Put(t, whole, "teams/metrics-old/object", "x")

	cfg.Prefix, cfg.RootTenant = "/teams/metrics/", "acme"
	s := open(t, cfg, dir, &log)
	buckettest.Put(t, s, "acme/01JB2X0000000000000000000A/index", "x")
	buckettest.Put(t, s, "beta/object", "x")
	require.Equal(t, []string{"acme/", "beta/"}, buckettest.Keys(t, s, "", false))
	require.Equal(t, []string{"teams/metrics/01JB2X0000000000000000000A/index", "teams/metrics/beta/object"},
		buckettest.Keys(t, whole, "teams/metrics/", true))

	cfg.Prefix = "teams/../other"
	require.ErrorContains(t, cfg.Validate(), "prefix: invalid object key")

	parsed, err := ParseURL("s3://shared/teams/metrics/?endpoint=s3.example.net")
	require.NoError(t, err)
	require.Equal(t, "teams/metrics", parsed.Prefix)
}
