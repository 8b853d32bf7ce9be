package app

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClusterBeyondLoopbackNeedsKey(t *testing.T) {
	const (
		keys      = " -memberlist.encryption-keys=MDEyMzQ1Njc4OWFiY2RlZg=="
		serverTLS = " -server.grpc-tls.cert-file=c -server.grpc-tls.key-file=k"
		clientCA  = " -server.grpc-tls.client-ca-file=ca"
		clientTLS = " -grpc-client.tls.enabled -grpc-client.tls.cert-file=c -grpc-client.tls.key-file=k"
		local     = "-memberlist.join=localhost"
		remote    = "-memberlist.join=a"
	)
	parse := func(args string) (*Command, error) {
		return Parse(strings.Fields(args+" -bucket.filesystem.directory=bucket"), nil)
	}

	// The values are the gRPC and the gossip address.
	for args, want := range map[string]string{
		"":                                  "127.0.0.1:9095 127.0.0.1:7946",
		"-server.grpc-listen-address=:9095": ":9095 127.0.0.1:7946", // A single node opens neither port.
		local:                               "127.0.0.1:9095 127.0.0.1:7946",
		remote + keys:                       ":9095 :7946",
		remote + " -auth.external":          ":9095 :7946",

		remote + " -auth.external -auth.credentials-file=f":    ":9095 :7946",
		remote + keys + " -server.grpc-listen-address=[::1]:1": "[::1]:1 :7946",
		remote + serverTLS + clientCA + clientTLS + keys:       ":9095 :7946",
	} {
		cmd, err := parse(args)
		require.NoError(t, err, args)
		require.Equal(t, want, cmd.Config.Server.GRPCListenAddress+" "+cmd.Config.Memberlist.BindAddress, args)
	}

	for _, args := range []string{
		remote, remote + " -memberlist.encryption-keys=,", remote + serverTLS + clientCA + clientTLS,
		local + " -server.grpc-listen-address=:9095", local + " -memberlist.bind-address=0.0.0.0:7946",
		"-target=store-gateway -memberlist.advertise-address=10.0.0.1",
	} {
		_, err := parse(args)
		require.ErrorContains(t, err, "set memberlist.encryption_keys", args)
		require.ErrorContains(t, err, "auth.external", args)
	}
	_, err := parse(remote + keys + serverTLS)
	require.ErrorContains(t, err, "server.grpc_tls.client_ca_file is empty")
}
