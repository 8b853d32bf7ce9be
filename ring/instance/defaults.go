package instance

import (
	"cmp"
	"errors"
	"net"
	"strings"
)

// defaultGRPCPort is the default port of the gRPC server. It is omitted from generated instance
// IDs.
const defaultGRPCPort = "9095"

// ID returns the instance ID of this process. A configured ID takes precedence over the default,
// which is the host name.
//
// To distinguish processes on the same host, a non-default gRPC port is appended to the host name.
// Port 0 stands for a random port, so in that case the end of the data directory's ID (storageID)
// is appended instead.
func ID(configured, hostname, grpcListenAddress, storageID string) (string, error) {
	if configured != "" {
		return configured, nil
	}
	if hostname == "" {
		return "", errors.New("ring.instance_id must be set because the host name is unknown")
	}

	_, port, err := net.SplitHostPort(grpcListenAddress)
	switch {
	case err != nil:
		return "", err
	case port == defaultGRPCPort:
		return hostname, nil
	case port == "0":
		return hostname + ":" + strings.ToLower(storageID[max(0, len(storageID)-8):]), nil
	default:
		return hostname + ":" + port, nil
	}
}

// AdvertisedAddress returns the host:port at which other members reach a listener of this process.
// The "configured" argument is the operator's setting: a host, a host:port or empty. The host
// defaults to that of the listen address, and the port defaults to the "port" argument.
//
// If no host is configured and the listen address is a wildcard, the returned host is empty. The
// caller must then use the host that is advertised for gossip.
func AdvertisedAddress(configured, listen, port string) string {
	if _, _, err := net.SplitHostPort(configured); err == nil {
		return configured
	}
	host, _, _ := net.SplitHostPort(listen) // The configuration has been validated.
	if net.ParseIP(host).IsUnspecified() {
		host = ""
	}
	return net.JoinHostPort(cmp.Or(strings.Trim(configured, "[]"), host), port)
}
