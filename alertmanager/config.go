package alertmanager

import (
	"flag"
	"fmt"
	"net/netip"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/internal/settings"
)

// Config holds the operator's settings. RegisterFlags documents each setting.
type Config struct {
	File            string   `yaml:"alertmanager_config_file"`
	AllowedNetworks []string `yaml:"receiver_allowed_networks"`
}

// RegisterFlags registers the flags with f. Their names have the prefix "ruler.".
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.File, "ruler.alertmanager-config-file", "",
		"Path of an alertmanager.yml for the built-in Alertmanager. It applies to self-monitoring, and to each "+
			"tenant that has neither a configuration nor Alertmanager URLs. It may use local files and private "+
			"addresses. The file is read at startup, and must be the same on all rulers.")
	f.Var(settings.NewList(&c.AllowedNetworks), "ruler.receiver-allowed-networks",
		"Comma-separated private networks, such as 10.1.0.0/16, to which the receivers of tenants may connect. "+
			"Public addresses are always allowed.")
}

// Validate returns an error for an invalid setting.
func (c *Config) Validate() error {
	_, err := c.networks()
	return err
}

// CheckFiles returns an error if the operator's configuration cannot be loaded.
func (c *Config) CheckFiles() error {
	_, err := c.loadFile()
	return err
}

func (c *Config) networks() (networks []netip.Prefix, _ error) {
	for _, text := range c.AllowedNetworks {
		network, err := netip.ParsePrefix(text)
		if err != nil {
			return nil, fmt.Errorf("receiver_allowed_networks has %q; must be a network such as 10.1.0.0/16", text)
		}
		networks = append(networks, network)
	}
	return networks, nil
}

// loadFile returns the configuration of the tenants that have none.
func (c *Config) loadFile() (*amconfig.Config, error) {
	if c.File == "" {
		return amconfig.Empty(), nil
	}
	config, err := amconfig.LoadFile(c.File)
	if err != nil {
		return nil, fmt.Errorf("alertmanager_config_file %s: %w", c.File, err)
	}
	return config, nil
}
