package process

import "strconv"

// GatewayRing returns the flags for an unreplicated cluster with separate store-gateways. One node with all other
// roles must start first. Each store-gateway also needs its own -ring.instance-id.
func GatewayRing() (node, gateway []string, _ error) {
	port, err := FreePort()
	if err != nil {
		return nil, nil, err
	}
	seed := "127.0.0.1:" + strconv.Itoa(port)
	member := func(flags ...string) []string {
		return append(flags, "-memberlist.join="+seed, "-ring.replication-factor=1",
			"-memberlist.encryption-keys=MDEyMzQ1Njc4OWFiY2RlZg==") // Credentials require a key.
	}
	node = member("-target=write,querier,compactor,ruler", "-ring.instance-id=node-0",
		"-memberlist.bind-address="+seed)
	return node, member("-target=store-gateway", "-memberlist.bind-address=127.0.0.1:0"), nil
}
