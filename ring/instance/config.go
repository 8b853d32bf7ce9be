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

	ring.Config `yaml:",inline"`
}

// RegisterFlags registers the flags of the section and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.InstanceID, "ring.instance-id", "",
		"Name of this member of the cluster, the same after a restart and no other's. Empty means the machine's name, with the "+
			"port of server.grpc_listen_address behind it when that is not 9095. Of an ingester whose name ends in a dash and a "+
			"number, as ingester-2, that is its ordinal in its zone; ingesters of equal ordinals hold equal series.")
	f.StringVar(&c.InstanceZone, "ring.instance-zone", "",
		"Where this member stands, such as an availability zone or a rack. The copies of a series are in different zones. "+
			"Either all ingesters have one, of at least as many as there are copies, or none has; then the ordinal decides.")
	f.StringVar(&c.InstanceAddr, "ring.instance-addr", "",
		"Host, or host:port, at which the other members reach this one's gRPC server. Empty means the host of "+
			"server.grpc_listen_address or, when that is none, the one that is advertised for gossip.")
	c.Config.RegisterFlags(f)
}

// Validate returns an error for each invalid setting.
func (c *Config) Validate() error {
	var errs []error
	for _, name := range []struct{ field, value string }{
		{"instance_id", c.InstanceID}, {"instance_zone", c.InstanceZone},
	} {
		if strings.ContainsAny(name.value, " \t\r\n\"'/\\") || len(name.value) > 200 {
			errs = append(errs, fmt.Errorf("%s is %q; use at most 200 characters without spaces, quotes and slashes",
				name.field, name.value))
		}
	}
	if c.InstanceAddr != "" {
		if err := validateInstanceAddr(c.InstanceAddr); err != nil {
			errs = append(errs, fmt.Errorf("instance_addr is %q: %w; use a host, or host:port, that other members reach",
				c.InstanceAddr, err))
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
		return errors.New("the host is missing")
	case net.ParseIP(host).IsUnspecified():
		return errors.New("it stands for every address of a machine")
	}
	return nil
}
