package app

import "errors"

// clusterTrafficAuthenticated reports whether gossip and gRPC accept only authenticated peers. It
// is true for a single node that uses neither protocol.
func (c *Config) clusterTrafficAuthenticated() bool {
	switch {
	case c.Memberlist.HasKeys():
		return true // validateGRPCAuthentication rejects the only setting that would bypass the keys.
	case c.clustered():
		return false // Only the keys can authenticate gossip.
	case c.servesGRPC() && c.Server.GRPCTLS.ClientCAFile == "":
		return false
	default:
		// Store-gateways that accept this querier without a certificate accept any client.
		return len(c.Querier.StoreGatewayAddresses) == 0 || c.GRPCClient.TLS.CertFile != ""
	}
}

// validateGRPCAuthentication rejects a server certificate that would replace the cluster keys
// without authenticating clients.
func (c *Config) validateGRPCAuthentication() error {
	if c.Memberlist.HasKeys() && c.Server.GRPCTLS.Enabled() && c.Server.GRPCTLS.ClientCAFile == "" {
		return errors.New("server.grpc_tls.client_ca_file is empty, so gRPC would accept clients that do not have " +
			"memberlist.encryption_keys; set it, or remove server.grpc_tls and grpc_client.tls to use the keys")
	}
	return nil
}
