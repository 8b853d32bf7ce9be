package app

import "errors"

// clusterTrafficAuthenticated reports whether gossip and gRPC accept only authenticated peers. It
// is true for a single node. Only the keys can authenticate gossip, and validateGRPCAuthentication
// rejects the only setting that would bypass them.
func (c *Config) clusterTrafficAuthenticated() bool { return !c.clustered() || c.Memberlist.HasKeys() }

// validateGRPCAuthentication rejects a server certificate that would replace the cluster keys
// without authenticating clients.
func (c *Config) validateGRPCAuthentication() error {
	if c.Memberlist.HasKeys() && c.Server.GRPCTLS.Enabled() && c.Server.GRPCTLS.ClientCAFile == "" {
		return errors.New("server.grpc_tls.client_ca_file is empty, so gRPC would accept clients that do not have " +
			"memberlist.encryption_keys; set it, or remove server.grpc_tls and grpc_client.tls to use the keys")
	}
	return nil
}
