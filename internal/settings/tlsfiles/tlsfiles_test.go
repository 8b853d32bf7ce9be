package tlsfiles

import (
	"bytes"
	"crypto/tls"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/certtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func discardLogger() *slog.Logger { return slog.New(slog.DiscardHandler) }

// handshake performs a TLS handshake over loopback and returns the error of each side.
func handshake(t *testing.T, client, server *tls.Config) (clientErr, serverErr error) {
	t.Helper()
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	var serving sync.WaitGroup
	serving.Go(func() {
		serverConn, err := l.Accept()
		if err != nil {
			serverErr = err
			return
		}
		defer serverConn.Close()
		serverErr = tls.Server(serverConn, server).Handshake()
	})
	clientConn, err := (&net.Dialer{}).DialContext(t.Context(), "tcp", l.Addr().String())
	require.NoError(t, err)
	clientErr = tls.Client(clientConn, client).Handshake()
	if clientErr != nil {
		_ = clientConn.Close()
	}
	serving.Wait()
	_ = clientConn.Close()
	return clientErr, serverErr
}

func TestFilesAreReloadedAfterChange(t *testing.T) {
	before, after := certtest.New(t), certtest.New(t)
	cert, key := before.Issue(t, "server")
	var log bytes.Buffer
	f, err := OpenServer(ServerConfig{CertFile: cert, KeyFile: key}, slog.New(slog.NewTextHandler(&log, nil)))
	require.NoError(t, err)
	trusts := func(a *certtest.Authority) bool {
		client, err := OpenClient(ClientConfig{CAFile: a.File, ServerName: "localhost"}, discardLogger())
		require.NoError(t, err)
		clientErr, _ := handshake(t, client.Current(), f.Current())
		return clientErr == nil
	}
	require.True(t, trusts(before))

	newCert, newKey := after.Issue(t, "server")
	certtest.Replace(t, newCert, cert)
	require.True(t, trusts(before), "a new certificate without its key must be ignored")
	require.True(t, trusts(before))
	require.Equal(t, 1, strings.Count(log.String(), "\n"), "the failure must be logged once, not for each handshake")
	certtest.Replace(t, newKey, key)
	require.True(t, trusts(after))
	require.False(t, trusts(before))
}

func TestServerRequiresClientCertificateFromTrustedCA(t *testing.T) {
	trusted, untrusted := certtest.New(t), certtest.New(t)
	cert, key := trusted.Issue(t, "server")
	server, err := OpenServer(ServerConfig{CertFile: cert, KeyFile: key, ClientCAFile: trusted.File}, discardLogger())
	require.NoError(t, err)
	for name, tc := range map[string]struct {
		issuer *certtest.Authority
		ok     bool
	}{"none": {nil, false}, "untrusted CA": {untrusted, false}, "trusted CA": {trusted, true}} {
		c := ClientConfig{CAFile: trusted.File, ServerName: "127.0.0.1"}
		if tc.issuer != nil {
			c.CertFile, c.KeyFile = tc.issuer.Issue(t, "client")
		}
		client, err := OpenClient(c, discardLogger())
		require.NoError(t, err)
		_, serverErr := handshake(t, client.Current(), server.Current())
		require.Equal(t, tc.ok, serverErr == nil, name)
	}
}

func TestFileErrorsIncludeSettingAndPath(t *testing.T) {
	a := certtest.New(t)
	cert, key := a.Issue(t, "one")
	_, otherKey := a.Issue(t, "two")
	plainText := filepath.Join(t.TempDir(), "words")
	require.NoError(t, os.WriteFile(plainText, []byte("no certificate"), 0o600))
	for name, c := range map[string]struct {
		check func() error
		want  []string
	}{
		"a missing certificate": {
			(&ClientConfig{Enabled: true, CertFile: "/nowhere", KeyFile: key}).CheckFiles,
			[]string{"cert_file /nowhere"},
		},
		"mismatched key": {
			(&ServerConfig{CertFile: cert, KeyFile: otherKey}).CheckFiles, []string{cert, otherKey, "does not match"},
		},
		"a missing CA file": {
			(&ClientConfig{Enabled: true, CAFile: "/nowhere"}).CheckFiles, []string{"ca_file", "/nowhere"},
		},
		"a CA file without PEM": {
			(&ServerConfig{CertFile: cert, KeyFile: key, ClientCAFile: plainText}).CheckFiles,
			[]string{"client_ca_file", plainText, "no certificate"},
		},
	} {
		err := c.check()
		for _, text := range c.want {
			require.ErrorContains(t, err, text, name)
		}
	}
	_, err := OpenServer(ServerConfig{CertFile: "/nowhere", KeyFile: key}, discardLogger())
	require.Error(t, err)
	require.NoError(t, (&ServerConfig{}).CheckFiles())
	require.NoError(t, (&ClientConfig{}).CheckFiles())
}

func TestValidateRejectsInconsistentSettings(t *testing.T) {
	for name, c := range map[string]ClientConfig{
		"certificate without key": {Enabled: true, CertFile: "x"}, "files with TLS disabled": {CAFile: "x"},
	} {
		require.Error(t, c.Validate(), name)
	}
	for name, c := range map[string]ServerConfig{
		"certificate without key": {CertFile: "x"}, "client CA without certificate": {ClientCAFile: "x"},
	} {
		require.Error(t, c.Validate(), name)
	}
}
