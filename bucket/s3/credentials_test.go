package s3

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/s3test"
)

func writeKeys(t *testing.T, file, id, key string) {
	t.Helper()
	text := "[default]\naws_access_key_id=" + id + "\naws_secret_access_key=" + key + "\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
}

// TestRejectedCredentialsAreReloaded checks that every operation triggers a reload if the server
// rejects the access key.
func TestRejectedCredentialsAreReloaded(t *testing.T) {
	s := startServer(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	file := filepath.Join(t.TempDir(), "credentials")
	b := s.open(t, func(c *Config) { c.AccessKeyID, c.SecretAccessKey, c.CredentialsFile = "", "", file })
	b.creds.interval = 0
	operations := map[string]func() error{
		"get": func() error {
			_, err := b.Get(t.Context(), "t/none")
			return err
		},
		"list": func() error {
			return b.List(t.Context(), "", true, func(bucket.Object) error { return nil })
		},
		"put if absent": func() error { return b.PutIfAbsent(t.Context(), "t/"+t.Name(), []byte("x")) },
		"delete":        func() error { return b.Delete(t.Context(), "t/none") },
	}
	for name, op := range operations {
		for _, wrong := range [][2]string{{"nobody", "x"}, {s3test.AccessKey, "wrong"}} {
			writeKeys(t, file, wrong[0], wrong[1])
			b.creds.Expire()
			require.ErrorIs(t, op(), ErrDenied, name)
			writeKeys(t, file, s3test.AccessKey, s3test.SecretKey)
			if err := op(); !errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, bucket.ErrExists) {
				require.NoError(t, err, name)
			}
		}
	}
}

// TestCredentialReloadsAreRateLimited checks that an access key that stays invalid is reloaded at
// most once per interval.
func TestCredentialReloadsAreRateLimited(t *testing.T) {
	s := startServer(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	file := filepath.Join(t.TempDir(), "credentials")
	writeKeys(t, file, "nobody", "x")
	b := s.open(t, func(c *Config) { c.AccessKeyID, c.SecretAccessKey, c.CredentialsFile = "", "", file })
	b.creds.interval = time.Hour
	stat := func() error {
		_, err := b.Get(t.Context(), "t/none")
		return err
	}
	require.ErrorIs(t, stat(), ErrDenied) // Expires the credentials.
	require.ErrorIs(t, stat(), ErrDenied) // Reloads the credentials.
	writeKeys(t, file, s3test.AccessKey, s3test.SecretKey)
	require.ErrorIs(t, stat(), ErrDenied)
	b.creds.renewed.Add(-time.Hour.Milliseconds())
	require.ErrorIs(t, stat(), ErrDenied)
	require.ErrorIs(t, stat(), bucket.ErrNotFound)
}

// TestCredentialsFileIsReloadedPeriodically checks that credentials without an expiration time are
// cached for rereadInterval.
func TestCredentialsFileIsReloadedPeriodically(t *testing.T) {
	now := time.Now()
	file := filepath.Join(t.TempDir(), "credentials")
	keys := credentials.New(&chain{
		sources: []source{{"file", &credentials.FileAWSCredentials{Filename: file}}},
		now:     func() time.Time { return now },
	})
	requireKey := func(want string) {
		t.Helper()
		v, err := keys.GetWithContext(nil)
		require.NoError(t, err)
		require.Equal(t, want, v.AccessKeyID)
	}
	_, err := keys.GetWithContext(nil)
	require.Error(t, err)
	writeKeys(t, file, "old", "x")
	requireKey("old")
	writeKeys(t, file, "new", "x")
	now = now.Add(rereadInterval - 1)
	requireKey("old")
	now = now.Add(1)
	requireKey("new")

	until := now.Add(time.Hour).UTC().Format(time.RFC3339)
	require.NoError(t,
		os.WriteFile(file, []byte("[default]\ncredential_process = echo {\"Version\":1,\"AccessKeyId\":\"role\","+
			"\"SecretAccessKey\":\"x\",\"Expiration\":\""+until+"\"}\n"), 0o600))
	keys.Expire()
	requireKey("role")
	writeKeys(t, file, "next", "x")
	now = now.Add(2 * rereadInterval)
	requireKey("role") // These credentials have their own expiration time.
}

// TestConfiguredEndpointIsNotRewritten checks that the client connects to the configured host,
// which is the host that firewall rules allow.
func TestConfiguredEndpointIsNotRewritten(t *testing.T) {
	for endpoint, want := range map[string]string{
		"s3.eu-central-1.amazonaws.com":           "metrics.s3.eu-central-1.amazonaws.com:443",
		"s3.dualstack.eu-central-1.amazonaws.com": "metrics.s3.dualstack.eu-central-1.amazonaws.com:443",
		"s3-fips.us-gov-west-1.amazonaws.com":     "metrics.s3-fips.us-gov-west-1.amazonaws.com:443",
		"minio.localhost:9000":                    "minio.localhost:9000",
		"[::1]:9000":                              "[::1]:9000",
	} {
		cfg := validConfig()
		cfg.Endpoint, cfg.AccessKeyID, cfg.SecretAccessKey = endpoint, "x", "y"
		if endpoint == "minio.localhost:9000" || endpoint == "[::1]:9000" {
			cfg.Region = "us-east-1"
		}
		b := openBucket(t, cfg)
		var dialed string
		// The transport selects a proxy before it resolves or dials, so the request ends here.
		b.transport.Proxy = func(r *http.Request) (*url.URL, error) {
			dialed = net.JoinHostPort(r.URL.Hostname(), cmp.Or(r.URL.Port(), "443"))
			return nil, errors.New("not connected")
		}
		_, err := b.Stat(t.Context(), "t/object")
		require.Error(t, err)
		require.Equal(t, want, dialed, endpoint)
	}
}
