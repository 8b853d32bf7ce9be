package instance

import (
	"cmp"
	"errors"
	"net"
	"strconv"
	"strings"

	"github.com/duramendb/duramen/ring"
)

// defaultGRPCPort is the default port of the gRPC server. It is omitted from generated instance
// IDs.
const defaultGRPCPort = "9095"

// ID returns the configured instance ID of this process, or the host name if none is configured.
//
// With a non-default gRPC port, the port number is appended to the host name, to distinguish
// processes on one host. With port 0 (a random port), the last 8 characters of storageID, the
// unique ID of the data directory, are appended instead.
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

// AdvertisedAddress returns the host:port at which other ring members can reach a listener of this
// process. The "configured" argument is the operator's setting: a host, a host:port or empty. A
// missing host is taken from the "listen" address, and a missing port from the "port" argument.
//
// If the setting is empty and the listen address is a wildcard, the result has no host. The caller
// must then use the host that is advertised for gossip.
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

// Ordinal returns the number after the last dash of an instance ID, such as 3 for "ingester-zone-a-3". It
// determines which series an ingester stores. If the ID does not end in a valid number, Ordinal returns
// ring.NoOrdinal, and the ingester receives a free number when it joins.
func Ordinal(id string) int {
	i := strings.LastIndexByte(id, '-')
	n, err := strconv.ParseUint(id[i+1:], 10, 32)
	if i < 0 || err != nil || n > ring.MaxOrdinal {
		return ring.NoOrdinal
	}
	return int(n)
}
