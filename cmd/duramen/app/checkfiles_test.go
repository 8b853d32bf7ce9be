package app

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
)

// TestConfigCheckReadsTLSFiles checks every setting that names a TLS file, and that all errors are
// reported together.
func TestConfigCheckReadsTLSFiles(t *testing.T) {
	authority := certtest.New(t)
	cert, key := authority.Issue(t, "one")
	_, otherKey := authority.Issue(t, "two")
	notPEM := writeFile(t, "no certificate and no key")
	s3 := []string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=localhost:1", "-bucket.s3.region=x",
		"-bucket.s3.bucket-name=metrics",
		"-bucket.s3.access-key-id=somebody", "-bucket.s3.secret-access-key=x",
	}
	tracing := []string{"-tracing.otlp-endpoint=localhost:4317"}
	client := []string{"-grpc-client.tls.enabled"}
	for name, tc := range map[string]struct {
		args []string
		want []string // substrings of the error: the setting, the file and the problem
	}{
		"no certificate": {
			[]string{"-server.grpc-tls.cert-file=/nowhere", "-server.grpc-tls.key-file=" + key},
			[]string{"server.grpc_tls.cert_file /nowhere", "no such file"},
		},
		"mismatched key": {
			[]string{"-server.grpc-tls.cert-file=" + cert, "-server.grpc-tls.key-file=" + otherKey},
			[]string{"server.grpc_tls.cert_file " + cert, otherKey, "does not match"},
		},
		"invalid client CA": {
			[]string{
				"-server.grpc-tls.cert-file=" + cert, "-server.grpc-tls.key-file=" + key,
				"-server.grpc-tls.client-ca-file=" + notPEM,
			},
			[]string{"server.grpc_tls.client_ca_file", notPEM},
		},
		"grpc client": {
			append(client, "-grpc-client.tls.ca-file=/nowhere"), []string{"grpc_client.tls.ca_file", "/nowhere"},
		},
		"s3 authority": {append(s3, "-bucket.s3.tls-ca-file="+notPEM), []string{"bucket.s3.tls_ca_file", notPEM}},
		"s3 pair": {
			append(s3, "-bucket.s3.tls-cert-file="+cert, "-bucket.s3.tls-key-file="+otherKey),
			[]string{"bucket.s3.tls_cert_file " + cert},
		},
		"tracing": {append(tracing, "-tracing.otlp-ca-file="+notPEM), []string{"tracing.otlp_ca_file", notPEM}},
	} {
		cmd, err := Parse(append([]string{"-config.check"}, tc.args...), nil)
		require.NoError(t, err, name)
		err = Execute(cmd, &strings.Builder{})
		for _, text := range tc.want {
			require.ErrorContains(t, err, text, name)
		}
	}

	cmd, err := Parse([]string{
		"-config.check", "-server.grpc-tls.cert-file=" + cert, "-server.grpc-tls.key-file=" + key,
		"-server.grpc-tls.client-ca-file=" + authority.File, "-grpc-client.tls.enabled",
		"-grpc-client.tls.ca-file=/nowhere",
		"-server.web-config-file=/nowhere",
	}, nil)
	require.NoError(t, err)
	err = Execute(cmd, &strings.Builder{})
	require.ErrorContains(t, err, "grpc_client.tls.ca_file")
	require.ErrorContains(t, err, "server.web_config_file")
	require.NotContains(t, err.Error(), "grpc_tls")
}
