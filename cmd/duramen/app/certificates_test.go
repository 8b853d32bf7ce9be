package app

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
)

func TestConfigCheckReportsTheExpiryOfEachCertificate(t *testing.T) {
	authority := certtest.New(t)
	read := func(path string) string {
		data, err := os.ReadFile(path)
		require.NoError(t, err)
		return string(data)
	}
	check := func(args ...string) string {
		cmd, err := Parse(append(args, "-config.check", "-memberlist.join=localhost:1",
			"-bucket.filesystem.directory="+t.TempDir()), nil)
		require.NoError(t, err)
		var out strings.Builder
		err = Execute(cmd, &out)
		return fmt.Sprint(out.String(), "error: ", err)
	}

	for remaining, want := range map[time.Duration]string{
		-time.Minute: "^error: .*expired at",
		time.Minute:  "expires soon.*\nconfiguration is valid",
		time.Hour:    "^configuration is valid",
	} {
		cert, key := authority.IssueUntil(t, "a", time.Now().Add(remaining))
		relative := filepath.Join(filepath.Dir(cert), "web.yaml")
		const text = "tls_server_config: {cert_file: a.pem, key_file: a-key.pem, min_version: TLS13}"
		require.NoError(t, os.WriteFile(relative, []byte(text), 0o600))
		inline := writeFile(t, fmt.Sprintf("tls_server_config: {cert: %q, key: %q}", read(cert), read(key)))
		both := writeFile(t, read(cert)+read(authority.File))

		for _, args := range [][]string{
			{"-server.web-config-file=" + relative},
			{"-server.web-config-file=" + inline},
			{"-server.grpc-tls.cert-file=" + both, "-server.grpc-tls.key-file=" + key, "-grpc-client.tls.enabled"},
			{"-grpc-client.tls.enabled", "-grpc-client.tls.ca-file=" + cert},
		} {
			require.Regexp(t, want, check(args...), args)
		}
		require.Regexp(t, "^configuration is valid",
			check("-grpc-client.tls.enabled", "-grpc-client.tls.ca-file="+both), "an old CA may stay in the file")
	}
}
