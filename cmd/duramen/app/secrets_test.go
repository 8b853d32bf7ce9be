package app

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings"
)

const (
	secretKey = "hunter2-key"
	token     = "hunter2-token"
)

// s3Args returns the flags for an S3 endpoint that is unreachable.
func s3Args() []string {
	return []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=127.0.0.1:1", "-bucket.s3.insecure", "-bucket.s3.region=x",
		"-bucket.s3.bucket-name=metrics", "-bucket.s3.access-key-id=somebody",
	}
}

func TestSecretsCanBeSetInEveryLayer(t *testing.T) {
	args := s3Args()
	file := writeFile(t, "bucket: {s3: {secret_access_key: "+secretKey+", session_token: "+token+"}}")
	for name, given := range map[string]struct{ args, env []string }{
		"flags": {args: []string{"-bucket.s3.secret-access-key=" + secretKey, "-bucket.s3.session-token", token}},
		"file":  {args: []string{"-config.file=" + file}},
		"environment": {env: []string{
			"DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY=" + secretKey, "DURAMEN_BUCKET_S3_SESSION_TOKEN=" + token,
		}},
	} {
		cmd, err := Parse(append(given.args, args...), given.env)
		require.NoError(t, err, name)
		require.Equal(t, secretKey, string(cmd.Config.Bucket.S3.SecretAccessKey), name)
		require.Equal(t, token, string(cmd.Config.Bucket.S3.SessionToken), name)
	}
}

func TestSecretsAreMasked(t *testing.T) {
	secrets := []string{"-bucket.s3.secret-access-key=" + secretKey, "-bucket.s3.session-token=" + token}
	for _, section := range []string{"ruler", "limits"} {
		secrets = append(secrets, "-"+section+".alertmanager-urls=http://u:hunter2@127.0.0.1:1/hunter2?key=hunter2")
	}
	args := append(s3Args(), secrets...)
	requireMasked := func(where, text string) {
		t.Helper()
		require.NotContains(t, text, "hunter2", where)
	}

	cmd, err := Parse(append(args, "-config.print"), nil)
	require.NoError(t, err)
	var printed strings.Builder
	require.NoError(t, Execute(cmd, &printed))
	require.Contains(t, printed.String(), "secret_access_key: <secret>")
	require.Contains(t, printed.String(), "session_token: <secret>")
	requireMasked("-config.print", printed.String())

	for _, wrong := range []string{"-bucket.s3.sse=x", "-bucket.s3.secret-access-kay=hunter2", "-log.level=x"} {
		_, err = Parse(append([]string{wrong}, args...), nil)
		require.Error(t, err)
		requireMasked("an error of "+wrong, err.Error())
	}

	n := startNode(t, testConfig(t.TempDir(), args...))
	for _, path := range []string{"/config", "/healthz", "/metrics", "/", "/debug/pprof/cmdline"} {
		requireMasked(path, n.do(http.MethodGet, path, nil).body)
	}
	require.Contains(t, n.do(http.MethodGet, "/config", nil).body, "secret_access_key: <secret>")
	n.stop()
	require.Contains(t, n.log.String(), "bucket unavailable")
	requireMasked("the log", n.log.String())
}

func TestCommandLineMasksSecrets(t *testing.T) {
	require.Equal(t, []string{
		"duramen", "-data-dir=x", "--bucket.s3.secret-access-key=<secret>", "-bucket.s3.session-token", "<secret>",
		"-log.level", "info",
	}, settings.MaskArgs(newLayers().Settings, []string{
		"duramen", "-data-dir=x", "--bucket.s3.secret-access-key=a=b", "-bucket.s3.session-token", "-c",
		"-log.level", "info",
	}))
	require.Equal(t, []string{"-ruler.alertmanager-urls=http://<secret>@am:9093,http://other"},
		settings.MaskArgs(newLayers().Settings, []string{"-ruler.alertmanager-urls=http://u:p@am:9093,http://other"}))
	require.Equal(t, []string{"-bucket.s3.session-token"},
		settings.MaskArgs(newLayers().Settings, []string{"-bucket.s3.session-token"}))
}
