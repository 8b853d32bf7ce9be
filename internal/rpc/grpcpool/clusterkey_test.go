package grpcpool

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"

	"github.com/duramendb/duramen/internal/settings/tlsfiles"
)

// keysOf returns one cluster key for each letter of names.
func keysOf(names string) (keys [][]byte) {
	for _, name := range names {
		keys = append(keys, []byte("0123456789abcde"+string(name)))
	}
	return keys
}

func startEchoWithKeys(t *testing.T, names string) *echo {
	t.Helper()
	creds, err := ServerCredentials(tlsfiles.ServerConfig{}, keysOf(names), nil)
	require.NoError(t, err)
	return startEcho(t, creds)
}

func callWith(t *testing.T, creds credentials.TransportCredentials, address string) error {
	t.Helper()
	p := newPool(t, Config{SilenceTimeout: time.Minute})
	p.creds = creds
	return call(p, address)
}

func TestClusterKeys(t *testing.T) {
	for _, c := range []struct {
		client, server string
		connects       bool
	}{
		// Each pair of neighboring stages of a rotation from a to b, in both directions.
		{"a", "ab", true},
		{"ab", "a", true},
		{"ab", "ba", true},
		{"ba", "ab", true},
		{"ba", "b", true},
		{"b", "ba", true},

		{"a", "b", false},
		{"ba", "a", false}, // Only the server can detect this mismatch.
		{"a", "ba", false}, // Only the client can detect this mismatch.
		{"", "a", false},
		{"a", "", false},
	} {
		p := newPool(t, Config{SilenceTimeout: time.Minute}, keysOf(c.client)...)
		err := call(p, startEchoWithKeys(t, c.server).address)
		require.Equal(t, c.connects, err == nil, "client %q, server %q: %v", c.client, c.server, err)
	}
}

// The server sends its certificate to any client, so the certificate alone must not grant access.
func TestCopiedCertificateIsRejected(t *testing.T) {
	member := startEchoWithKeys(t, "a")
	var copied []byte
	require.Error(t, callWith(t, credentials.NewTLS(&tls.Config{
		InsecureSkipVerify: true,
		VerifyConnection: func(s tls.ConnectionState) error {
			copied = s.PeerCertificates[0].Raw
			return errUnknownClusterKey
		},
	}), member.address))
	require.NotEmpty(t, copied)

	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	own, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, public, private)
	require.NoError(t, err)
	memberCreds, err := clusterKeyCredentials(keysOf("a"))
	require.NoError(t, err)

	for name, chain := range map[string][][]byte{"copy": {copied}, "copy appended": {own, copied}} {
		impostor := credentials.NewTLS(&tls.Config{
			InsecureSkipVerify: true, Certificates: []tls.Certificate{{Certificate: chain, PrivateKey: private}},
		})
		require.Error(t, callWith(t, impostor, member.address), "%s as client", name)
		require.ErrorContains(t, callWith(t, memberCreds, startEcho(t, impostor).address),
			"authentication handshake failed", "%s as server", name)
	}
	require.NoError(t, callWith(t, memberCreds, member.address))
}
