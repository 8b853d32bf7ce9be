package app

import (
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClusterTrafficAuthenticated(t *testing.T) {
	const (
		keys      = " -memberlist.encryption-keys=MDEyMzQ1Njc4OWFiY2RlZg=="
		serverTLS = " -server.grpc-tls.cert-file=c -server.grpc-tls.key-file=k"
		clientCA  = " -server.grpc-tls.client-ca-file=ca"
		clientTLS = " -grpc-client.tls.enabled -grpc-client.tls.cert-file=c -grpc-client.tls.key-file=k"
		member    = "-memberlist.join=a"
		gateway   = "-target=store-gateway"
	)
	parse := func(args string) *Config {
		var c Config
		f := flag.NewFlagSet("", flag.ContinueOnError)
		c.RegisterFlags(f)
		require.NoError(t, f.Parse(strings.Fields(args+" -bucket.filesystem.directory=bucket")))
		return &c
	}
	for args, want := range map[string]bool{
		"":            true,
		member:        false,
		member + keys: true,
		member + " -memberlist.encryption-keys=,":        false,
		member + serverTLS + clientCA + clientTLS:        false,
		member + serverTLS + clientCA + clientTLS + keys: true,

		gateway:        false,
		gateway + keys: true,
	} {
		c := parse(args)
		require.NoError(t, c.Validate(), args)
		require.Equal(t, want, c.clusterTrafficAuthenticated(), args)
	}
	require.ErrorContains(t, parse(member+keys+serverTLS).Validate(), "server.grpc_tls.client_ca_file is empty")
}
