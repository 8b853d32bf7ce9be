package app

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/backup"
	"github.com/duramendb/duramen/chunkstore/bucketstore"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/reconcile"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/logging"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/instance"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/web"
)

// Config holds all settings of a process. The flag name of a setting follows from its YAML path:
// server.http_listen_address becomes -server.http-listen-address. Most sections are defined by the
// package that uses them.
type Config struct {
	Target  string `yaml:"target"`
	DataDir string `yaml:"data_dir"`

	Memory      memory.Config        `yaml:"memory"`
	Server      serverConfig         `yaml:"server"`
	Auth        auth.Config          `yaml:"auth"`
	Tenancy     tenancyConfig        `yaml:"tenancy"`
	Limits      tenant.LimitsConfig  `yaml:"limits"`
	Distributor distributor.Config   `yaml:"distributor"`
	Ingester    ingester.Config      `yaml:"ingester"`
	Querier     querier.Config       `yaml:"querier"`
	Chunkstore  bucketstore.Config   `yaml:"chunkstore"`
	Bucket      backend.Config       `yaml:"bucket"`
	Manifest    reconcile.Config     `yaml:"manifest"`
	Compactor   compactor.Config     `yaml:"compactor"`
	Backup      backup.Config        `yaml:"backup"`
	Ruler       rulerConfig          `yaml:"ruler"`
	Ring        instance.Config      `yaml:"ring"`
	GRPCClient  grpcpool.Config      `yaml:"grpc_client"`
	Memberlist  gossip.Config        `yaml:"memberlist"`
	Tracing     tracing.Config       `yaml:"tracing"`
	Web         web.Config           `yaml:"web"`
	OwnMetrics  selfMonitoringConfig `yaml:"own_metrics"`
	Log         logging.Config       `yaml:"log"`
}

// section is a top-level section of the configuration file.
type section struct {
	name   string // YAML key
	title  string // heading in the output of -h
	config interface {
		RegisterFlags(f *flag.FlagSet)
		Validate() error
	}
}

func (c *Config) sections() []section {
	return []section{
		{"memory", "Memory", &c.Memory},
		{"server", "HTTP and gRPC servers", &c.Server},
		{"auth", "Authentication", &c.Auth},
		{"tenancy", "Multi-tenancy", &c.Tenancy},
		{"limits", "Tenant limits", &c.Limits},
		{"distributor", "Distributor", &c.Distributor},
		{"ingester", "Ingester", &c.Ingester},
		{"querier", "Querier", &c.Querier},
		{"chunkstore", "Block reads and caches (querier, store-gateway)", &c.Chunkstore},
		{"bucket", "Object storage", &c.Bucket},
		{"manifest", "Block manifests and cleanup (compactor)", &c.Manifest},
		{"compactor", "Compactor", &c.Compactor},
		{"backup", "Backup monitoring (compactor)", &c.Backup},
		{"ruler", "Ruler", &c.Ruler},
		{"ring", "Ring", &c.Ring},
		{"grpc_client", "gRPC client", &c.GRPCClient},
		{"memberlist", "Memberlist (gossip)", &c.Memberlist},
		{"tracing", "Tracing", &c.Tracing},
		{"web", "Web UI", &c.Web},
		{"own_metrics", "Self-monitoring", &c.OwnMetrics},
		{"log", "Logging", &c.Log},
	}
}

// RegisterFlags registers a flag for each setting and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Target, "target", roleAll,
		`Comma-separated list of roles to run: distributor, ingester, querier, store-gateway, compactor, ruler. `+
			`"all" runs every role, "write" runs distributor and ingester, "read" runs querier and store-gateway, `+
			`and "backend" runs store-gateway, compactor and ruler. A process that runs only some roles must join a `+
			`cluster (memberlist.join).`)
	f.StringVar(&c.DataDir, "data-dir", "./data",
		"Directory for all local data. It is created if it does not exist. Only one process can use it at a time.")
	for _, s := range c.sections() {
		s.config.RegisterFlags(f)
	}
}

// DefaultConfig returns the configuration with every setting at its default.
func DefaultConfig() Config {
	var c Config
	c.RegisterFlags(flag.NewFlagSet("defaults", flag.ContinueOnError))
	return c
}

// Validate returns the joined errors of all invalid settings. Each error gives the path of the
// setting, its value and the valid values.
func (c *Config) Validate() error {
	errs := []error{
		c.validateTarget(), c.validateSharedBucket(), c.validateClusterKey(), c.validateGRPCAuthentication(),
		c.validateFormerMemoryLimit(),
	}
	if len(c.Ruler.RuleFiles) > 0 && c.clustered() {
		errs = append(errs, errors.New("ruler.rule_files is not supported in a cluster, which stores rules in the "+
			"bucket; use POST /prometheus/config/v1/rules"))
	}
	if c.DataDir == "" {
		errs = append(errs, errors.New("data_dir is empty; must be a directory on a local disk, such as ./data"))
	}
	for _, s := range c.sections() {
		errs = append(errs, settings.InSection(s.name, s.config.Validate()))
	}
	return errors.Join(errs...)
}

// validateSharedBucket rejects a cluster configuration in which each member would use a separate
// bucket inside its own data directory.
func (c *Config) validateSharedBucket() error {
	if c.clustered() && c.usesBucket() && c.lacksSharedBucket() {
		return errors.New(`bucket.filesystem.directory is empty, so each cluster member would use a separate bucket ` +
			`in its data directory; use object storage (bucket.backend), or, if all members run on one machine, ` +
			`set a local directory that all members share`)
	}
	return nil
}

// lacksSharedBucket reports whether the bucket is the default one, inside the data directory.
func (c *Config) lacksSharedBucket() bool {
	return c.Bucket.Backend == backend.Filesystem && c.Bucket.Filesystem.Directory == ""
}

// defaultTenant returns the tenant of requests without an X-Scope-OrgID header, or "" if the header
// is required.
func (c *Config) defaultTenant() string {
	if c.Tenancy.HeaderRequired.Or(c.clustered()) {
		return ""
	}
	return c.Tenancy.DefaultTenant
}

// bucketDir returns the default directory of a filesystem bucket.
func (c *Config) bucketDir() string { return filepath.Join(c.DataDir, "bucket") }

// Roles that a process can run.
const (
	roleDistributor  = "distributor"
	roleIngester     = "ingester"
	roleQuerier      = "querier"
	roleStoreGateway = "store-gateway"
	roleCompactor    = "compactor"
	roleRuler        = "ruler"
)

// Values of -target that stand for several roles.
const (
	// roleAll runs every role in one process. The components then call each other directly instead
	// of over gRPC.
	roleAll     = "all"
	roleWrite   = "write"
	roleRead    = "read"
	roleBackend = "backend"
)

// allRoles returns every role, in display order.
func allRoles() []string {
	return []string{roleDistributor, roleIngester, roleQuerier, roleStoreGateway, roleCompactor, roleRuler}
}

// expandTarget returns the roles that one element of -target stands for, or nil if the name is
// unknown.
func expandTarget(name string) []string {
	named := map[string][]string{
		roleAll:     allRoles(),
		roleWrite:   {roleDistributor, roleIngester},
		roleRead:    {roleQuerier, roleStoreGateway},
		roleBackend: {roleStoreGateway, roleCompactor, roleRuler},
	}
	for _, role := range allRoles() {
		named[role] = []string{role}
	}
	return named[name]
}

// roles returns the distinct roles that the -target flag selects, in display order. The target
// "all" includes the store-gateway role only in a cluster.
func (c *Config) roles() []string {
	var named []string
	for name := range strings.SplitSeq(c.Target, ",") {
		roles := expandTarget(name)
		if name == roleAll && !c.clustered() {
			roles = slices.DeleteFunc(roles, func(role string) bool { return role == roleStoreGateway })
		}
		named = append(named, roles...)
	}
	return slices.DeleteFunc(allRoles(), func(role string) bool { return !slices.Contains(named, role) })
}

// ringRoles returns the roles of this process, such as ingester or querier, as ring.Role values.
func (c *Config) ringRoles() (roles []ring.Role) {
	for _, role := range c.roles() {
		roles = append(roles, ring.Role(role))
	}
	return roles
}

// hasRole reports whether this process runs the role.
func (c *Config) hasRole(role string) bool { return slices.Contains(c.roles(), role) }

// usesBucket reports whether this process reads or writes blocks.
func (c *Config) usesBucket() bool {
	return slices.ContainsFunc(c.roles(), func(role string) bool { return role != roleDistributor })
}

// readsBlocks reports whether this process reads blocks from the bucket to serve queries.
func (c *Config) readsBlocks() bool {
	return c.hasRole(roleStoreGateway) || !c.clustered()
}

// clustered reports whether this process joins a ring. That is the case if memberlist.join is set,
// if the replication factor is above 1, or if -target lists single roles. Otherwise the process is a
// single node. validateTarget rejects a single node with the target "all,store-gateway", because a
// silent change to a cluster would make its writes fail.
func (c *Config) clustered() bool {
	if len(c.Memberlist.Join) > 0 || c.Ring.ReplicationFactor > 1 || c.Target == roleStoreGateway {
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
	const validTargets = `must be "all" or a list of distributor, ingester, querier, store-gateway, compactor, ` +
		`ruler, write, read and backend`
	for name := range strings.SplitSeq(c.Target, ",") {
		if expandTarget(name) == nil {
			return fmt.Errorf("target is %q: unknown role %q; %s", c.Target, name, validTargets)
		}
	}
	if c.hasRole(roleStoreGateway) && !c.clustered() {
		return fmt.Errorf("target is %q, but a store-gateway must be a member of a cluster; set memberlist.join, "+
			`or use the target "all" for a single node`, c.Target)
	}
	return nil
}
