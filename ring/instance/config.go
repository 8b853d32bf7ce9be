// Package instance determines how a process appears in the ring: its instance ID, its zone and its
// advertised address. Config is the ring section of the configuration. ID and AdvertisedAddress
// derive the values that the operator has not set.
package instance

import (
	"errors"
	"flag"
	"fmt"
	"net"
	"strings"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/ring"
)

// Config holds the ring settings: the identity of this instance and the settings that all members
// share.
type Config struct {
	InstanceID   string `yaml:"instance_id"`
	InstanceZone string `yaml:"instance_zone"`
	InstanceAddr string `yaml:"instance_addr"`
	MarkerDir    string `yaml:"marker_dir"`
	// FailureDomain is what the placement of the zones keeps apart.
	FailureDomain ring.FailureDomain `yaml:"failure_domain"`

	ring.Config `yaml:",inline"`
}

// RegisterFlags registers the flags for c and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.InstanceID, "ring.instance-id", "",
		"Unique ID of this instance in the ring. It must not change across restarts. Ingesters in different zones "+
			"hold the same series if their IDs end in the same number, such as a-2 and b-2. Defaults to the host "+
			"name, with the gRPC port appended unless it is 9095.")
	f.StringVar(&c.InstanceZone, "ring.instance-zone", "",
		"Zone of this instance, such as an availability zone or a rack. Each replica of a series goes to a different "+
			"zone, so there must be at least as many zones as replicas. Set it on all ingesters or on none.")
	f.StringVar((*string)(&c.FailureDomain), "ring.failure-domain", string(ring.ZoneDomain),
		`What the zones in ring.instance_zone are: "zone" for separate sites, such as availability zones, or "node" `+
			`if the zones are only known to use different machines. The cluster status promises no more than that.`)
	f.StringVar(&c.InstanceAddr, "ring.instance-addr", "",
		"Address (host or host:port) at which other members reach the gRPC server of this instance. Defaults to the "+
			"host of server.grpc_listen_address. If the server listens on all interfaces, the host advertised for "+
			"gossip is used.")
	f.StringVar(&c.MarkerDir, "ring.marker-dir", "",
		"Directory for a small file with which an ingester proves after a crash that its disk was not restored. It "+
			"must survive a restart of the process, and must not be restored with data_dir. Defaults to the "+
			"temporary directory.")
	c.Config.RegisterFlags(f)
}

// Validate returns an error for each invalid setting.
func (c *Config) Validate() error {
	var errs []error
	for _, name := range []struct{ field, value string }{
		{"instance_id", c.InstanceID}, {"instance_zone", c.InstanceZone},
	} {
		if strings.ContainsAny(name.value, " \t\r\n\"'/\\") || len(name.value) > 200 {
			errs = append(errs, fmt.Errorf(
				"%s is %q; must have at most 200 characters and no spaces, quotes or slashes", name.field, name.value))
		}
	}
	if c.FailureDomain != ring.ZoneDomain && c.FailureDomain != ring.NodeDomain {
		errs = append(errs, fmt.Errorf(`failure_domain is %q; must be "zone" or "node"`, c.FailureDomain))
	}
	if c.InstanceAddr != "" {
		if err := validateInstanceAddr(c.InstanceAddr); err != nil {
			errs = append(errs, fmt.Errorf("instance_addr is %q: %w; must be a host or host:port that other "+
				"members can reach", c.InstanceAddr, err))
		}
	}
	return errors.Join(append(errs, c.Config.Validate())...)
}

func validateInstanceAddr(address string) error {
	host, _, err := net.SplitHostPort(address)
	if err == nil {
		err = settings.ValidateAddress(address)
	} else if !strings.Contains(address, ":") || net.ParseIP(address) != nil { // no port
		host, err = address, nil
	}
	switch {
	case err != nil:
		return err
	case host == "":
		return errors.New("missing host")
	case net.ParseIP(host).IsUnspecified():
		return errors.New("wildcard address")
	}
	return nil
}
