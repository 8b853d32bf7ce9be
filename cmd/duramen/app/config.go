package app

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/chunkstore/manifest/reconcile"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/tenant"
)

// Config is the tree of all settings. A setting's YAML path and its flag follow from one another:
// server.http_listen_address is -server.http-listen-address. Each package owns its section; what no package owns is in
// sections.go.
type Config struct {
	Target  string `yaml:"target"`
	DataDir string `yaml:"data_dir"`

	Server      serverConfig        `yaml:"server"`
	Tenancy     tenancyConfig       `yaml:"tenancy"`
	Limits      tenant.LimitsConfig `yaml:"limits"`
	Distributor distributor.Config  `yaml:"distributor"`
	Ingester    ingester.Config     `yaml:"ingester"`
	Querier     querierConfig       `yaml:"querier"`
	Chunkstore  bucketstore.Config  `yaml:"chunkstore"`
	Bucket      backend.Config      `yaml:"bucket"`
	Manifest    reconcile.Config    `yaml:"manifest"`
	Compactor   compactor.Config    `yaml:"compactor"`
	Ruler       rulerConfig         `yaml:"ruler"`
	Ring        instance.Config     `yaml:"ring"`
	GRPCClient  grpcpool.Config     `yaml:"grpc_client"`
	Memberlist  gossip.Config       `yaml:"memberlist"`
	Tracing     tracing.Config      `yaml:"tracing"`
	Web         webConfig           `yaml:"web"`
	OwnMetrics  ownMetricsConfig    `yaml:"own_metrics"`
	Log         logging.Config      `yaml:"log"`
}

// section is a part of the settings under a name of its own.
type section struct {
	name   string
	config interface {
		RegisterFlags(f *flag.FlagSet)
		Validate() error
	}
}

func (c *Config) sections() []section {
	return []section{
		{"server", &c.Server},
		{"tenancy", &c.Tenancy},
		{"limits", &c.Limits},
		{"distributor", &c.Distributor},
		{"ingester", &c.Ingester},
		{"querier", &c.Querier},
		{"chunkstore", &c.Chunkstore},
		{"bucket", &c.Bucket},
		{"manifest", &c.Manifest},
		{"compactor", &c.Compactor},
		{"ruler", &c.Ruler},
		{"ring", &c.Ring},
		{"grpc_client", &c.GRPCClient},
		{"memberlist", &c.Memberlist},
		{"tracing", &c.Tracing},
		{"web", &c.Web},
		{"own_metrics", &c.OwnMetrics},
		{"log", &c.Log},
	}
}

// RegisterFlags registers a flag for each setting and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Target, "target", roleAll,
		"The roles that this process plays, separated by commas: distributor, ingester, querier, store-gateway, compactor and "+
			"ruler; \"all\" is every one of them, \"write\" distributor and ingester, \"read\" querier and store-gateway, \"backend\" "+
			"store-gateway, compactor and ruler. A process that does not play all is a member of a cluster (memberlist.join).")
	f.StringVar(&c.DataDir, "data-dir", "./data",
		"Directory of everything that is kept on local disk. It is created when missing; one process at a time uses it.")
	for _, s := range c.sections() {
		s.config.RegisterFlags(f)
	}
}

// DefaultConfig returns what runs when nobody sets anything.
func DefaultConfig() Config {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("defaults", flag.ContinueOnError))
	return c
}

// Validate returns all faults, joined: the setting's path, its value and what would be right.
func (c *Config) Validate() error {
	errs := []error{c.validateTarget(), c.validateSharedBucket()}
	if len(c.Ruler.RuleFiles) > 0 && c.clustered() {
		errs = append(errs, errors.New("ruler.rule_files is set, and this process is a member of a cluster, whose rules are in the bucket: "+
			"store them by POST /prometheus/config/v1/rules"))
	}
	if c.DataDir == "" {
		errs = append(errs, errors.New("data_dir is empty; use a directory on a local disk such as ./data"))
	}
	for _, s := range c.sections() {
		errs = append(errs, settings.InSection(s.name, s.config.Validate()))
	}
	return errors.Join(errs...)
}

// validateSharedBucket refuses members of a cluster that would each have a bucket of their own.
func (c *Config) validateSharedBucket() error {
	if c.clustered() && c.usesBucket() && c.Bucket.Backend == backend.Filesystem && c.Bucket.Filesystem.Directory == "" {
		return errors.New("bucket.filesystem.directory is empty, and each member of the cluster would have a bucket below its " +
			"own data directory; name a directory that all of them share, or use bucket.backend \"s3\"")
	}
	return nil
}

// defaultTenant is the tenant of requests that name none, empty where they have to.
func (c *Config) defaultTenant() string {
	if c.Tenancy.HeaderRequired.Or(c.clustered()) {
		return ""
	}
	return c.Tenancy.DefaultTenant
}

// bucketDir is where a filesystem bucket lies when the settings do not say.
func (c *Config) bucketDir() string { return filepath.Join(c.DataDir, "bucket") }

// The roles that a process can play.
const (
	roleDistributor  = "distributor"
	roleIngester     = "ingester"
	roleQuerier      = "querier"
	roleStoreGateway = "store-gateway"
	roleCompactor    = "compactor"
	roleRuler        = "ruler"
)

// Names that stand for several roles.
const (
	// roleAll is every role in one process, which calls itself in process where it would use the network to ask another.
	roleAll     = "all"
	roleWrite   = "write"
	roleRead    = "read"
	roleBackend = "backend"
)

// everyRole is in the order in which roles are shown.
func everyRole() []string {
	return []string{roleDistributor, roleIngester, roleQuerier, roleStoreGateway, roleCompactor, roleRuler}
}

// rolesNamed returns the roles that a name of the target stands for, none when it is no such name.
func rolesNamed(name string) []string {
	named := map[string][]string{
		roleAll: everyRole(), roleWrite: {roleDistributor, roleIngester}, roleRead: {roleQuerier, roleStoreGateway},
		roleBackend: {roleStoreGateway, roleCompactor, roleRuler},
	}
	for _, role := range everyRole() {
		named[role] = []string{role}
	}
	return named[name]
}

// roles are those that the target names, each once. Where no cluster is, and where other store-gateways are named, "all"
// reads blocks for itself and for nobody else.
func (c *Config) roles() []string {
	var named []string
	for name := range strings.SplitSeq(c.Target, ",") {
		roles := rolesNamed(name)
		if name == roleAll && (!c.clustered() || len(c.Querier.StoreGatewayAddresses) > 0) {
			roles = slices.DeleteFunc(roles, func(role string) bool { return role == roleStoreGateway })
		}
		named = append(named, roles...)
	}
	return slices.DeleteFunc(everyRole(), func(role string) bool { return !slices.Contains(named, role) })
}

// ringRoles returns the roles of this process as the ring represents them.
func (c *Config) ringRoles() (roles []ring.Role) {
	for _, role := range c.roles() {
		roles = append(roles, ring.Role(role))
	}
	return roles
}

// hasRole reports whether this process plays the role.
func (c *Config) hasRole(role string) bool { return slices.Contains(c.roles(), role) }

// usesBucket reports whether this process reads or writes blocks.
func (c *Config) usesBucket() bool {
	return slices.ContainsFunc(c.roles(), func(role string) bool { return role != roleDistributor })
}

// servesOthers reports whether other processes ask this one by gRPC: members of a cluster ask one another, and queriers a
// store-gateway.
func (c *Config) servesOthers() bool { return c.clustered() || c.hasRole(roleStoreGateway) }

// onlyStoreGateway reports whether this process is a store-gateway and nothing else.
func (c *Config) onlyStoreGateway() bool { return slices.Equal(c.roles(), []string{roleStoreGateway}) }

// clustered reports whether this process is a member of a cluster: it gossips, has a place on the ring, and writes to and
// reads from other processes. One that does everything, or only reads blocks for a fixed list of queriers, is none unless
// it is told whom to join or to keep several copies.
func (c *Config) clustered() bool {
	if len(c.Memberlist.Join) > 0 || c.Ring.ReplicationFactor > 1 {
		return true
	}
	for name := range strings.SplitSeq(c.Target, ",") {
		if name != roleAll && name != roleStoreGateway {
			return true
		}
	}
	return false
}

func (c *Config) validateTarget() error {
	const right = "use \"all\", or one or more of distributor, ingester, querier, store-gateway, compactor and ruler, " +
		"or write, read and backend for several of them"
	for name := range strings.SplitSeq(c.Target, ",") {
		if rolesNamed(name) == nil {
			return fmt.Errorf("target is %q; there is no role %q: %s", c.Target, name, right)
		}
	}
	if len(c.Querier.StoreGatewayAddresses) > 0 && c.hasRole(roleStoreGateway) {
		return fmt.Errorf("target is %q, whose store-gateway reads blocks itself, and querier.store_gateway_addresses names "+
			"others; leave out one of them", c.Target)
	}
	return nil
}
