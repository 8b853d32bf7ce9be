package gossip

import (
	"encoding/base64"
	"errors"
	"flag"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/settings/secret"
)

// Config holds the gossip settings, which form the memberlist section of the configuration file.
type Config struct {
	Join              []string      `yaml:"join"`
	BindAddress       string        `yaml:"bind_address"`
	AdvertiseAddress  string        `yaml:"advertise_address"`
	ClusterLabel      string        `yaml:"cluster_label"`
	EncryptionKeys    secret.Text   `yaml:"encryption_keys"`
	HeartbeatInterval time.Duration `yaml:"heartbeat_interval"`
	RejoinInterval    time.Duration `yaml:"rejoin_interval"`
	// GossipInterval is how often pending updates are sent to a few random members. Only tests
	// change it.
	GossipInterval time.Duration `yaml:"-"`
}

const (
	defaultPort = "7946"
	minInterval = 10 * time.Millisecond
	// maxPacketBytes is memberlist's default UDP packet size. It fits the MTU of common networks
	// and holds a ring entry with long names.
	maxPacketBytes = 1400
	// defaultGossipInterval is memberlist's default for a local network.
	defaultGossipInterval = 200 * time.Millisecond
)

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.Var(settings.NewList(&c.Join), "memberlist.join",
		"Comma-separated addresses (host or host:port) of the cluster members to join. A single node needs no list.")
	f.StringVar(&c.BindAddress, "memberlist.bind-address", "127.0.0.1:"+defaultPort,
		"TCP and UDP address to listen on for gossip, as IP:port, or :port for all interfaces. If memberlist.join or "+
			"another cluster address is not loopback, the default is :"+defaultPort+". A single node does not gossip.")
	f.StringVar(&c.AdvertiseAddress, "memberlist.advertise-address", "",
		"Gossip address advertised to other members, as IP, hostname or IP:port. Defaults to the bind address, or to "+
			"the first private IP when binding to all interfaces.")
	f.StringVar(&c.ClusterLabel, "memberlist.cluster-label", "duramen",
		"Label that all members of a cluster must share. Gossip messages with a different label are dropped, which "+
			"prevents two clusters from merging by accident. The label does not provide authentication.")
	f.Var(&c.EncryptionKeys, "memberlist.encryption-keys",
		"Comma-separated cluster keys that encrypt and authenticate gossip and gRPC, each 16, 24 or 32 random bytes "+
			"in base64. A process uses the first key, and accepts all keys. To rotate, append the new key on all "+
			"members, then move it to the front on all members, then remove the old key. For gRPC, server.grpc_tls "+
			"and grpc_client.tls take precedence. Required unless both ports are on loopback, or auth.external "+
			"is set.")
	duration.Var(f, &c.HeartbeatInterval, "memberlist.heartbeat-interval", 5*time.Second,
		"Interval between the heartbeats of a ring member. In rings of more than 50 members, the interval is raised "+
			"to at least 100ms per member.")
	duration.Var(f, &c.RejoinInterval, "memberlist.rejoin-interval", 30*time.Second,
		"Interval between attempts to reconnect to missing members in memberlist.join. An instance that cannot reach "+
			"any member retries at least once per second.")
	c.GossipInterval = defaultGossipInterval
}

// Validate returns an error that lists all invalid settings.
func (c *Config) Validate() error {
	var errs []error
	for _, address := range c.Join {
		if host, _, err := splitAddress(address); err != nil || host == "" {
			errs = append(errs, fmt.Errorf("join has invalid address %q; use host:port, such as duramen-0:%s",
				address, defaultPort))
		} else if prefix, _, ok := strings.Cut(host, "+"); ok { // Mimir's syntax would never resolve.
			errs = append(errs, fmt.Errorf("join has invalid address %q; remove %s+, and use a name with A or AAAA "+
				"records", address, prefix))
		}
	}
	if host, _, err := splitAddress(c.BindAddress); err != nil || host != "" && net.ParseIP(host) == nil {
		errs = append(errs, fmt.Errorf("bind_address is %q; use IP:port or :port, such as :%s",
			c.BindAddress, defaultPort))
	}
	if _, _, err := splitAddress(c.AdvertiseAddress); c.AdvertiseAddress != "" && err != nil {
		errs = append(errs, fmt.Errorf(
			"advertise_address is %q; use an IP address or a hostname, optionally with :port", c.AdvertiseAddress))
	}
	if len(c.ClusterLabel) > memberlist.LabelMaxSize {
		errs = append(errs, fmt.Errorf("cluster_label has %d bytes; use at most %d", len(c.ClusterLabel),
			memberlist.LabelMaxSize))
	}
	if _, err := parseKeys(string(c.EncryptionKeys)); err != nil {
		errs = append(errs, fmt.Errorf("encryption_keys: %w", err))
	}
	if min(c.HeartbeatInterval, c.RejoinInterval) < minInterval {
		errs = append(errs, fmt.Errorf("heartbeat_interval is %s and rejoin_interval is %s; both must be at least %s",
			duration.Text(c.HeartbeatInterval), duration.Text(c.RejoinInterval), minInterval))
	}
	return errors.Join(errs...)
}

// Keys returns the decoded cluster keys, in the configured order.
func (c *Config) Keys() ([][]byte, error) {
	keys, err := parseKeys(string(c.EncryptionKeys))
	if err != nil {
		return nil, fmt.Errorf("memberlist.encryption_keys: %w", err)
	}
	return keys, nil
}

// HasKeys reports whether valid cluster keys are configured.
func (c *Config) HasKeys() bool {
	keys, err := c.Keys()
	return err == nil && len(keys) > 0
}

// splitAddress parses an address of the form host:port, host or :port. A missing port defaults to
// 7946.
func splitAddress(address string) (host string, port int, err error) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		// The port is missing, or the address is invalid.
		host, text = strings.Trim(address, "[]"), defaultPort
		if host == "" || strings.Contains(host, ":") && net.ParseIP(host) == nil {
			return "", 0, fmt.Errorf("address %q must have the form host:port", address)
		}
	}
	n, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("port %q must be a number from 0 to 65535", text)
	}
	return host, int(n), nil
}

// parseKeys decodes base64 encryption keys that are separated by commas or white space. The first
// key is used to encrypt. Errors identify a key by its position and never include the key itself.
func parseKeys(text string) ([][]byte, error) {
	var keys [][]byte
	for i, part := range strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(", \t\r\n", r) }) {
		key, err := base64.StdEncoding.DecodeString(part)
		if err != nil {
			return nil, fmt.Errorf("encryption key %d is not valid base64", i+1)
		}
		if err := memberlist.ValidateKey(key); err != nil {
			return nil, fmt.Errorf("encryption key %d has %d bytes; use 16, 24 or 32 bytes", i+1, len(key))
		}
		keys = append(keys, key)
	}
	return keys, nil
}
