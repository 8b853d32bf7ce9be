package app

import (
	"errors"
	"flag"
	"slices"

	"github.com/duramendb/duramen/protocol/httpserver"
)

// spansHosts reports whether a setting shows that the cluster has members on other hosts.
func (c *Config) spansHosts() bool {
	addresses := append([]string{
		c.Server.GRPCListenAddress, c.Ring.InstanceAddr, c.Memberlist.BindAddress, c.Memberlist.AdvertiseAddress,
	}, c.Memberlist.Join...)
	isRemote := func(address string) bool { return address != "" && !httpserver.IsLoopback(address) }
	return c.clustered() && slices.ContainsFunc(addresses, isRemote)
}

// defaultClusterAddresses makes the gRPC and gossip ports listen on all interfaces if the cluster spans
// hosts, unless f shows that the operator has set their addresses. On loopback, the other members
// could not reach this member.
func (c *Config) defaultClusterAddresses(f *flag.FlagSet) {
	if !c.spansHosts() {
		return
	}
	unset := map[string]*string{
		"server.grpc-listen-address": &c.Server.GRPCListenAddress, "memberlist.bind-address": &c.Memberlist.BindAddress,
	}
	f.Visit(func(given *flag.Flag) { delete(unset, given.Name) })
	for _, address := range unset {
		*address = ":" + portOf(*address)
	}
}

// validateClusterKey rejects a cluster without a key if its ports would bypass the access control of
// the HTTP port. Only the key can authenticate gossip, so gRPC certificates do not replace it.
func (c *Config) validateClusterKey() error {
	const fix = "set memberlist.encryption_keys to the same key on all members (create one with openssl rand " +
		"-base64 32), or set auth.external if the network admits only cluster members"
	switch {
	case !c.clustered() || c.Memberlist.HasKeys() || c.Auth.External:
		return nil
	case !httpserver.IsLoopback(c.Server.GRPCListenAddress) || !httpserver.IsLoopback(c.Memberlist.BindAddress):
		return errors.New("the cluster has no key, so any host that reaches the gRPC or gossip port could read and " +
			"write all tenants; " + fix)
	case c.Auth.Enabled():
		return errors.New("auth.credentials_file is set, but a client could bypass it at the gRPC or gossip port; " +
			fix)
	default:
		return nil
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
