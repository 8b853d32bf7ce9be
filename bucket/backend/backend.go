// Package backend opens the configured object store, which is a local directory, S3, Google Cloud
// Storage or Azure Blob Storage.
//
// New returns a Store with metrics and tracing, and sends no request itself. Before its first
// conditional put, the Store tests that the object store supports such writes. ParseURL builds a
// Config from a command-line argument. See package bucket for the guarantees that a store provides.
package backend

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/cloud"
	"github.com/duramendb/duramen/bucket/s3"
	"github.com/duramendb/duramen/bucket/thanoslayout"
	"github.com/duramendb/duramen/internal/settings"
	"github.com/duramendb/duramen/tenant"
)

// Store is the configured object store, instrumented with metrics and tracing. It allows
// PutIfAbsent only after a probe has verified that the store supports conditional puts.
type Store struct {
	bucket.Bucket

	// Probe checks that the store supports PutIfAbsent. After the first success, it sends no more
	// requests. See bucket.Gate.
	Probe func(ctx context.Context) error
	// Check returns an error if a local resource of the store, such as the open bucket directory,
	// is no longer valid. It sends no network request.
	Check func() error
	// Dir is the directory of a filesystem bucket. It is empty for other backends.
	Dir string

	close func() error
}

// New opens the object store that cfg selects. The filesystem backend uses defaultDir if cfg sets
// no directory, and creates the directory if necessary. The other backends send no request, so
// the object store does not have to be reachable yet.
//
// If onDate is not nil, it receives the server time of each S3 response.
func New(
	cfg Config, defaultDir string, onDate func(time.Time), log *slog.Logger, reg prometheus.Registerer,
) (*Store, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("open bucket: %w", err)
	}

	s := newStore()
	var b bucket.Bucket
	var err error
	switch cfg.Backend {
	case S3:
		var server *s3.Bucket
		server, err = s3.New(cfg.S3, onDate, log, reg)
		b, s.close = server, server.Close
	case GCS:
		b, err = cloud.NewGCS(cfg.GCS)
	case Azure:
		b, err = cloud.NewAzure(cfg.Azure)
	default:
		var files *bucket.Filesystem
		s.Dir = cmp.Or(cfg.Filesystem.Directory, defaultDir)
		files, err = bucket.NewFilesystem(s.Dir)
		b, s.Check, s.close = files, files.Check, files.Close
	}
	if err != nil {
		return nil, err
	}
	return s.use(cfg, b, log, reg), nil
}

// Wrap is like New, but uses b instead of the backend that cfg selects. Close does not close b.
func Wrap(cfg Config, b bucket.Bucket, log *slog.Logger, reg prometheus.Registerer) *Store {
	return newStore().use(cfg, b, log, reg)
}

func newStore() *Store {
	return &Store{Check: func() error { return nil }, close: func() error { return nil }}
}

// use adds the layers that all backends share to b, and returns s.
func (s *Store) use(cfg Config, b bucket.Bucket, log *slog.Logger, reg prometheus.Registerer) *Store {
	if prefix := cfg.KeyPrefix(); prefix != "" {
		b = bucket.WithPrefix(b, prefix)
	}
	if cfg.RootTenant != "" {
		b = thanoslayout.New(b, cfg.RootTenant) // Callers keep using tenant-prefixed keys.
	}

	gate := bucket.NewGate(b, cfg.SingleWriter, log)
	s.Bucket, s.Probe = bucket.Observe(gate, reg), gate.Probe
	return s
}

// Close releases the store's resources. Operations in progress may fail, and the outcome of their
// writes is unknown.
func (s *Store) Close() error { return s.close() }

// The values of Config.Backend.
const (
	Filesystem = "filesystem"
	S3         = "s3"
	GCS        = "gcs"
	Azure      = "azure"
)

// Config configures the object store that holds blocks for long-term storage.
type Config struct {
	Backend      string `yaml:"backend"`
	SingleWriter bool   `yaml:"single_writer"`
	Prefix       string `yaml:"prefix"`
	RootTenant   string `yaml:"root_tenant"`
	// AcceptNewIdentity allows an instance with existing data to start with a different bucket. It
	// must be set to the ID stored in the previous bucket, which the startup error shows.
	AcceptNewIdentity string `yaml:"accept_new_identity"`

	Filesystem struct {
		Directory string `yaml:"directory"`
	} `yaml:"filesystem"`
	S3    s3.Config         `yaml:"s3"`
	GCS   cloud.GCSConfig   `yaml:"gcs"`
	Azure cloud.AzureConfig `yaml:"azure"`
}

// RegisterFlags registers the flags and sets the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	f.StringVar(&c.Backend, "bucket.backend", Filesystem,
		`Object storage backend. Use "filesystem" for a local directory, "s3" for Amazon S3 and compatible servers, `+
			`"gcs" for Google Cloud Storage, or "azure" for Azure Blob Storage. The settings of other backends are `+
			`rejected.`)
	f.BoolVar(&c.SingleWriter, "bucket.single-writer", false,
		"Declare that only one process ever writes to the bucket. Required for object stores that do not support "+
			"conditional writes (put-if-absent). On such a store, a second writer would cause blocks to disappear "+
			"from queries.")
	f.StringVar(&c.Prefix, "bucket.prefix", "",
		"Key prefix for all objects, such as teams/metrics. Use it to share a bucket with other applications. It "+
			"corresponds to storage_prefix in Mimir and prefix in Thanos. Set it before the first start.")
	f.StringVar(&c.RootTenant, "bucket.root-tenant", "",
		"Tenant that owns the blocks at the root of the bucket, where Thanos stores them. New blocks of this tenant "+
			"are also uploaded there. If empty, all blocks are stored in per-tenant directories, as in Cortex and "+
			"Mimir. Set it before the first start.")
	f.StringVar(&c.AcceptNewIdentity, "bucket.accept-new-identity", "",
		"Allow an instance that has local data to switch to a different or empty bucket. Set it to the ID of the "+
			"previous bucket, which is shown in the startup error. It allows only that one switch, so it is safe "+
			"to leave set.")
	f.StringVar(&c.Filesystem.Directory, "bucket.filesystem.directory", "",
		`Directory in which the filesystem backend stores blocks. Must be on a local disk. Defaults to "bucket" `+
			`inside the data directory.`)
	c.S3.RegisterFlags(f)
	c.GCS.RegisterFlags(f)
	c.Azure.RegisterFlags(f)
}

// LocationSetting returns the key of the setting that selects the bucket of the configured backend.
func (c *Config) LocationSetting() string {
	keys := map[string]string{Filesystem: "directory", S3: "bucket_name", GCS: "bucket_name", Azure: "container_name"}
	return "bucket." + c.Backend + "." + keys[c.Backend]
}

// KeyPrefix returns Prefix without leading and trailing slashes.
func (c *Config) KeyPrefix() string { return strings.Trim(c.Prefix, "/") }

// Validate returns the joined errors of all invalid settings. A setting of a backend that is not
// selected is invalid, because the blocks would not be where the operator expects them.
func (c *Config) Validate() error {
	var errs []error
	if prefix := c.KeyPrefix(); prefix != "" {
		if err := bucket.ValidateKey(prefix); err != nil {
			errs = append(errs, fmt.Errorf("prefix: %w", err))
		}
	}
	if c.RootTenant != "" {
		if err := tenant.ValidateID(c.RootTenant); err != nil {
			errs = append(errs, fmt.Errorf("root_tenant: %w", err))
		}
		if thanoslayout.IsBlockFolder(c.RootTenant) {
			errs = append(errs, fmt.Errorf("root_tenant %s is a ULID and would be mistaken for a block directory; "+
				"choose another tenant ID", c.RootTenant))
		}
	}
	switch c.Backend {
	case Filesystem:
	case S3:
		errs = append(errs, settings.InSection(S3, c.S3.Validate()))
	case GCS:
		errs = append(errs, settings.InSection(GCS, c.GCS.Validate()))
	case Azure:
		errs = append(errs, settings.InSection(Azure, c.Azure.Validate()))
	default:
		errs = append(errs, fmt.Errorf(`backend is %q; must be "filesystem", "s3", "gcs" or "azure"`, c.Backend))
		return errors.Join(errs...)
	}
	return errors.Join(append(errs, c.rejectOtherBackends()...)...)
}

// rejectOtherBackends returns an error for each backend that has a setting, but is not selected. A
// default value is no setting, because -config.print writes the defaults of all backends.
func (c *Config) rejectOtherBackends() (errs []error) {
	var defaults Config
	defaults.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	// The memory plan sets this size for every backend.
	defaults.S3.UploadBufferBytes = c.S3.UploadBufferBytes

	for _, section := range []struct {
		backend         string
		given, defaults any
	}{
		{Filesystem, c.Filesystem, defaults.Filesystem},
		{S3, c.S3, defaults.S3},
		{GCS, c.GCS, defaults.GCS},
		{Azure, c.Azure, defaults.Azure},
	} {
		given := reflect.ValueOf(section.given)
		for i := 0; i < given.NumField() && section.backend != c.Backend; i++ {
			key := given.Type().Field(i).Tag.Get("yaml")
			isDefault := given.Field(i).IsZero() || given.Field(i).Equal(reflect.ValueOf(section.defaults).Field(i))
			if key != "-" && !isDefault {
				errs = append(errs, fmt.Errorf("%[1]s.%[2]s is set, but bucket.backend is %[3]q; set bucket.backend "+
					"to %[1]q, or remove the settings of that backend", section.backend, key, c.Backend))
				break
			}
		}
	}
	return errs
}

// ParseURL parses a bucket location given to a command-line tool. The location is a directory path,
// a file:///path URL, or one of these URLs:
//
//	s3://bucket/prefix?endpoint=minio:9000&region=us-east-1&insecure=true&lookup=path
//	gs://bucket/prefix
//	azure://container/prefix?account_name=example
//
// The prefix is optional. The query parameters are the settings of the backend, plus
// single_writer and root_tenant. A file URL accepts only root_tenant. Omitted settings have their
// default values. On success, the returned Config is valid.
//
// Other users can see a command line, so ParseURL rejects credentials and never includes them in an
// error. Credentials must come from the environment (such as AWS_ACCESS_KEY_ID) or from
// credentials_file.
func ParseURL(text string) (Config, error) {
	var cfg Config
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	cfg.RegisterFlags(flags)
	scheme, _, isURL := strings.Cut(text, "://")
	cfg.Backend = map[string]string{"file": Filesystem, "s3": S3, "gs": GCS, "azure": Azure}[scheme]
	switch {
	case text == "":
		return cfg, fmt.Errorf("bucket must not be empty; use a directory or s3://name/?endpoint=host")
	case !isURL:
		cfg.Backend, cfg.Filesystem.Directory = Filesystem, text
		return cfg, nil
	case cfg.Backend == "":
		return cfg, fmt.Errorf("bucket: unsupported URL scheme %q; use a directory, s3://, gs:// or azure://", scheme)
	}

	u, err := url.Parse(text)
	if err != nil {
		return cfg, fmt.Errorf("bucket %s://: %w", scheme, errors.Unwrap(err))
	}
	target := u.Scheme + "://" + u.Host + u.Path
	if u.User != nil || u.Fragment != "" {
		return cfg, fmt.Errorf("bucket %s: URL must not contain user information or a fragment; set credentials in "+
			"the environment or in credentials_file", target)
	}

	switch {
	case scheme == "file" && (u.Host != "" || u.Path == ""):
		return cfg, fmt.Errorf("bucket %q: URL must have the form file:///path or file:///path?root_tenant=name",
			target)
	case scheme == "file":
		cfg.Filesystem.Directory = u.Path
	case u.Port() != "":
		return cfg, fmt.Errorf("bucket %q: URL must have the form %s://name/?endpoint=host:port", target, scheme)
	default:
		names := map[string]*string{S3: &cfg.S3.BucketName, GCS: &cfg.GCS.BucketName, Azure: &cfg.Azure.ContainerName}
		*names[cfg.Backend], cfg.Prefix = u.Host, strings.Trim(u.Path, "/")
	}

	if err = applyQuery(flags, cfg.Backend, u.RawQuery); err == nil {
		err = cfg.Validate()
	}
	if err != nil {
		return cfg, fmt.Errorf("bucket %q: %w", target, err)
	}
	return cfg, nil
}

// applyQuery applies the query string of a bucket URL to the configuration. Each parameter sets the
// flag with the corresponding name.
func applyQuery(flags *flag.FlagSet, backend, query string) error {
	parameters, err := url.ParseQuery(query)
	if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		section := "bucket." + backend + "."
		switch name {
		case "single_writer", "root_tenant":
			section = "bucket."
		case "prefix":
			return fmt.Errorf("prefix: must be given as the URL path, as in s3://name/prefix, not as a query parameter")
		case "bucket_name", "container_name":
			return fmt.Errorf("%s: must be given as the URL host, as in s3://name", name)
		case "access_key_id", "secret_access_key", "session_token", "account_key":
			return fmt.Errorf("%s: not allowed in a URL because other users can see the command line; set "+
				"credentials in the environment or in credentials_file", name)
		}

		if backend == Filesystem && name != "root_tenant" {
			return fmt.Errorf(
				"%s: unsupported parameter for a directory; only file:///path?root_tenant=name is supported", name)
		}
		if len(parameters[name]) > 1 {
			return fmt.Errorf("parameter %s must not be given more than once", name)
		}
		if err := settings.Set(flags, section+strings.ReplaceAll(name, "_", "-"), parameters.Get(name),
			name); err != nil {
			return err
		}
	}
	return nil
}
